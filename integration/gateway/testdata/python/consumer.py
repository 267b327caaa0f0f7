"""A consumer with the SDK for Python, as described in ../../doc.go. Its argument is sync or asyncio."""

import asyncio
import contextlib
import json
import os
import signal
import sys
import threading
import time

HUB = os.environ["EVENTHUB_CONNECTION_STRING"]
STORAGE = os.environ["AZURE_STORAGE_CONNECTION_STRING"]
HOLD = os.environ["HOLD"]
BALANCING = {"load_balancing_interval": 2, "partition_ownership_expiration_interval": 3600}
START = {"starting_position": "-1"} if os.environ["START"] == "earliest" else {}


def report(kind, **fields):
    os.write(sys.stdout.fileno(), (json.dumps({"kind": kind, **fields}) + "\n").encode())


@contextlib.contextmanager
def reporting(partition, event):
    """Reports an event, and then the outcome of the block that writes its checkpoint."""
    position = {"partition": partition.partition_id, "n": event.sequence_number}
    report("handled", **position)
    if os.path.exists(HOLD):
        report("holding", **position)
    try:
        yield
    except Exception as error:
        report("rejected", **position, status=getattr(error, "status_code", None))
        raise
    report("checkpointed", **position)


def log_error(partition, error):
    print(f"partition {partition and partition.partition_id}: {error!r}", file=sys.stderr)


def run_sync():
    from azure.eventhub import EventHubConsumerClient
    from azure.eventhub.extensions.checkpointstoreblob import BlobCheckpointStore

    def on_event(partition, event):
        with reporting(partition, event):
            while os.path.exists(HOLD):
                time.sleep(0.02)
            partition.update_checkpoint(event)

    store = BlobCheckpointStore.from_connection_string(STORAGE, "checkpoints")
    client = EventHubConsumerClient.from_connection_string(HUB, "$Default", checkpoint_store=store, **BALANCING)
    with store, client:
        signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=client.close).start())
        client.receive(on_event, on_error=log_error, **START)


async def run_asyncio():
    from azure.eventhub.aio import EventHubConsumerClient
    from azure.eventhub.extensions.checkpointstoreblobaio import BlobCheckpointStore

    async def handle(partition, event):
        with reporting(partition, event):
            while os.path.exists(HOLD):
                await asyncio.sleep(0.02)
            await partition.update_checkpoint(event)

    async def on_event(partition, event):
        # The client may cancel the handler of a lost partition. The late checkpoint must still reach the store.
        await asyncio.shield(handle(partition, event))

    async def on_error(partition, error):
        log_error(partition, error)

    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    store = BlobCheckpointStore.from_connection_string(STORAGE, "checkpoints")
    client = EventHubConsumerClient.from_connection_string(HUB, "$Default", checkpoint_store=store, **BALANCING)
    async with store, client:
        receiving = asyncio.ensure_future(client.receive(on_event, on_error=on_error, **START))
        await stop.wait()
        await client.close()
        await receiving


report("started", pid=os.getpid())
if sys.argv[1] == "asyncio":
    asyncio.run(run_asyncio())
else:
    run_sync()
