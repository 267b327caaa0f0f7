"""A consumer that uses the Python SDK: python3 consumer.py sync|aio SETTINGS.

It prints each event before checkpointing it. Its handler fails once, and ignores checkpoint errors in odd partitions.
SIGTERM stops it. After SIGUSR2, the asyncio consumer pauses itself (SIGSTOP) once, between an event and its checkpoint.
"""

import asyncio
import json
import os
import signal
import sys
import threading
import time

import azure.eventhub
import azure.eventhub.aio
import eventhubs_checkpointstore_tenure as tenure
import eventhubs_checkpointstore_tenure.aio

settings = json.loads(sys.argv[2])
batches = 0

EXPIRATION = settings["expiration"]


def report(**line):
    sys.stdout.write(json.dumps(line) + "\n")
    sys.stdout.flush()


def fail_once(partition):
    global batches
    batches += 1
    if batches == 5:
        report(failed=partition.partition_id)
        raise RuntimeError("this handler fails once")


def ignores_errors(partition):
    return int(partition.partition_id) % 2 == 1


def report_error(partition, error):
    report(
        error=getattr(error, "code", None) or type(error).__name__,
        message=repr(error),
        partition=partition.partition_id if partition else "",
    )


def new_client(package, store):
    return package.EventHubConsumerClient.from_connection_string(
        settings["connectionString"],
        "$Default",
        eventhub_name=settings["hub"],
        checkpoint_store=store,
        connection_verify=settings["cert"],
        load_balancing_interval=settings["interval"],
        partition_ownership_expiration_interval=EXPIRATION,
    )


RECEIVING = {"starting_position": settings["start"], "max_batch_size": 20, "max_wait_time": 1}


def main():
    def on_event_batch(partition, events):
        if events:
            fail_once(partition)
        for event in events:
            report(partition=partition.partition_id, n=event.sequence_number)
            try:
                partition.update_checkpoint(event)
            except tenure.TenureError:
                if not ignores_errors(partition):
                    raise

    with tenure.TenureCheckpointStore(**settings["store"]) as store:
        with new_client(azure.eventhub, store) as client:
            signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=client.close).start())
            client.receive_batch(on_event_batch, on_error=report_error, **RECEIVING)
    report(closed=True)


class ReportingStore(tenure.aio.TenureCheckpointStore):
    """Reports each owner that has an ownership listed as expired, once."""

    reported = set()

    async def list_ownership(self, *names):
        listed = await super().list_ownership(*names)
        expired = {o["owner_id"] for o in listed if o["last_modified_time"] < time.time() - EXPIRATION}
        for owner in expired - self.reported:
            report(expired=owner)
        self.reported |= expired
        return listed


async def main_aio():
    loop = asyncio.get_running_loop()
    pause, stop = asyncio.Event(), asyncio.Event()
    loop.add_signal_handler(signal.SIGUSR2, pause.set)
    loop.add_signal_handler(signal.SIGTERM, stop.set)

    async def on_event_batch(partition, events):
        if events:
            fail_once(partition)
        for event in events:
            report(partition=partition.partition_id, n=event.sequence_number)
            if pause.is_set():
                pause.clear()
                os.kill(os.getpid(), signal.SIGSTOP)
                # The SDK cancels this task if it notices the lost partition before the response arrives.
                late = asyncio.ensure_future(partition.update_checkpoint(event))
                late.add_done_callback(lambda done: report(late=getattr(done.exception(), "code", "written")))
                await asyncio.shield(late)
                continue
            try:
                await partition.update_checkpoint(event)
            except tenure.TenureError:
                if not ignores_errors(partition):
                    raise

    async def on_error(partition, error):
        report_error(partition, error)

    async def on_partition_initialize(partition):
        # The SDK skips on_partition_close if closing the link fails, so report the end of the partition's task instead.
        report(opened=partition.partition_id)
        asyncio.current_task().add_done_callback(lambda _: report(stopped=partition.partition_id))

    store = ReportingStore(**settings["store"])
    client = new_client(azure.eventhub.aio, store)
    async with store, client:
        receiving = asyncio.ensure_future(
            client.receive_batch(
                on_event_batch, on_error=on_error, on_partition_initialize=on_partition_initialize, **RECEIVING
            )
        )
        await stop.wait()
        await client.close()
        await receiving
    report(closed=True)


if settings["gated"]:
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
    report(ready=True)
    signal.sigwait({signal.SIGUSR1})
if sys.argv[1] == "aio":
    asyncio.run(main_aio())
else:
    main()
