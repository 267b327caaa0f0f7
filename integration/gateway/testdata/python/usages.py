"""Variations of consumer.py, after the SDK's samples and documentation. The argument selects one."""

import asyncio
import os
import signal
import sys
import threading
import time

from azure.eventhub import parse_connection_string

from consumer import HUB, connect, handle, handle_asyncio, receive, receive_asyncio, report

NAMESPACE = parse_connection_string(HUB).fully_qualified_namespace


def fixed_partition():
    receive(*connect(), partition_id=os.environ["PARTITION"])


def fixed_partition_asyncio():
    asyncio.run(receive_asyncio(partition_id=os.environ["PARTITION"]))


def health_check():
    store, client = connect(load_balancing_strategy="balanced")

    def check():
        while True:
            listed = store.list_ownership(NAMESPACE, client.eventhub_name, "$Default")
            report("health", ages=[time.time() - o["last_modified_time"] for o in listed if o["owner_id"]])
            time.sleep(0.5)

    threading.Thread(target=check, daemon=True).start()
    receive(store, client)


def every_fifth_event():
    async def on_event(partition, event):
        if event.sequence_number % 5 == 4:
            await handle_asyncio(partition, event)
        else:
            report("handled", partition=partition.partition_id, n=event.sequence_number)

    asyncio.run(receive_asyncio(on_event=on_event))


def checkpoint_at_close():
    def on_event(partition, event):
        report("handled", partition=partition.partition_id, n=event.sequence_number)

    receive(*connect(), on_event, on_partition_close=lambda partition, _: partition.update_checkpoint())


def skip_backlog():
    store, client = connect()
    for partition in client.get_partition_ids():
        properties = client.get_partition_properties(partition)
        last = properties["last_enqueued_sequence_number"]
        checkpoint = {
            "fully_qualified_namespace": NAMESPACE,
            "eventhub_name": client.eventhub_name,
            "consumer_group": "$Default",
            "partition_id": partition,
            "offset": properties["last_enqueued_offset"],
            "sequence_number": last,
        }
        try:
            store.update_checkpoint(checkpoint)
        except Exception as error:
            report("rejected", partition=partition, n=last, status=getattr(error, "status_code", None))
            raise

    receive(store, client)


def fail_once():
    failures = {("0", 5)}

    def on_event(partition, event):
        position = (partition.partition_id, event.sequence_number)
        if position in failures:
            failures.remove(position)
            report("handled", partition=partition.partition_id, n=event.sequence_number)
            raise RuntimeError("the database is unavailable")
        handle(partition, event)

    receive(*connect(), on_event)


def join_on_signal():
    from azure.eventhub.extensions.checkpointstoreblobaio import BlobCheckpointStore

    list_ownership = BlobCheckpointStore.list_ownership

    async def list_and_report(*args, **options):
        listed = await list_ownership(*args, **options)
        for ownership in listed:
            if time.time() - ownership["last_modified_time"] > int(os.environ["EXPIRATION"]):
                report("expired", owner=ownership["owner_id"])
        return listed

    BlobCheckpointStore.list_ownership = list_and_report

    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    report("ready")
    signal.sigwait([signal.SIGUSR1])
    asyncio.run(receive_asyncio())


def three_clients():
    asyncio.run(receive_asyncio(clients=3))


report("started", pid=os.getpid())
globals()[sys.argv[1].replace("-", "_")]()
