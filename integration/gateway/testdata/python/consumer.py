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
BALANCING = {
    "load_balancing_interval": int(os.environ["INTERVAL"]),
    "partition_ownership_expiration_interval": int(os.environ["EXPIRATION"]),
}
START = {"starting_position": "-1"} if os.environ["START"] == "earliest" else {}


def report(kind, **fields):
    os.write(sys.stdout.fileno(), (json.dumps({"kind": kind, **fields}) + "\n").encode())


@contextlib.contextmanager
def reporting(partition, event):
    """Reports an event, and then the outcome of the block that writes its checkpoint.

    Yields whether the block has to wait for HOLD. If the block looked for itself, it could find a file that was
    created a moment later, and wait without having reported it.
    """
    position = {"partition": partition.partition_id, "n": event.sequence_number}
    report("handled", **position)
    holding = os.path.exists(HOLD)
    if holding:
        report("holding", **position)
    try:
        yield holding
    except Exception as error:
        report("rejected", **position, status=getattr(error, "status_code", None))
        raise
    report("checkpointed", **position)


def log_error(partition, error):
    print(f"partition {partition and partition.partition_id}: {error!r}", file=sys.stderr)


def handle(partition, event):
    with reporting(partition, event) as holding:
        while holding and os.path.exists(HOLD):
            time.sleep(0.02)
        partition.update_checkpoint(event)


def connect(**options):
    """Returns a checkpoint store, and a client that uses it."""
    from azure.eventhub import EventHubConsumerClient
    from azure.eventhub.extensions.checkpointstoreblob import BlobCheckpointStore

    store = BlobCheckpointStore.from_connection_string(STORAGE, "checkpoints")
    client = EventHubConsumerClient.from_connection_string(
        HUB, "$Default", checkpoint_store=store, **BALANCING, **options
    )
    return store, client


def receive(store, client, on_event=handle, **options):
    """Receives events until SIGTERM."""
    callbacks = {
        "on_error": log_error,
        "on_partition_initialize": lambda partition: report("opened", partition=partition.partition_id),
        "on_partition_close": lambda partition, _: report("closed", partition=partition.partition_id),
    }
    with store, client:
        signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=client.close).start())
        client.receive(on_event, **(callbacks | START | options))


async def handle_asyncio(partition, event):
    async def checkpoint():
        with reporting(partition, event) as holding:
            while holding and os.path.exists(HOLD):
                await asyncio.sleep(0.02)
            await partition.update_checkpoint(event)

    # The client may cancel the handler of a lost partition. The late checkpoint must still reach the store.
    await asyncio.shield(checkpoint())


async def receive_asyncio(clients=1, on_event=handle_asyncio, **options):
    """Receives events until SIGTERM. Each client has a checkpoint store of its own."""
    from azure.eventhub.aio import EventHubConsumerClient
    from azure.eventhub.extensions.checkpointstoreblobaio import BlobCheckpointStore

    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)

    async def run(number):
        async def on_error(partition, error):
            log_error(partition, error)

        async def on_open(partition):
            report("opened", partition=partition.partition_id, client=number)

        async def on_close(partition, _):
            report("closed", partition=partition.partition_id, client=number)

        callbacks = {"on_error": on_error, "on_partition_initialize": on_open, "on_partition_close": on_close}
        store = BlobCheckpointStore.from_connection_string(STORAGE, "checkpoints")
        client = EventHubConsumerClient.from_connection_string(HUB, "$Default", checkpoint_store=store, **BALANCING)
        async with store, client:
            receiving = asyncio.ensure_future(client.receive(on_event, **callbacks, **START, **options))
            await stop.wait()
            await client.close()
            await receiving

    await asyncio.gather(*map(run, range(clients)))


if __name__ == "__main__":
    report("started", pid=os.getpid())
    if sys.argv[1] == "asyncio":
        asyncio.run(receive_asyncio())
    else:
        receive(*connect())
