"""Forks while a thread is blocked writing to a paused service, and checks how the stores behave in the children."""

import asyncio
import multiprocessing
import os
import signal
import subprocess
import threading

import eventhubs_checkpointstore_tenure as tenure
import eventhubs_checkpointstore_tenure.aio

GROUP = ("example.servicebus.windows.net", "orders", "$Default")


def services():
    return [int(pid) for pid in subprocess.check_output(["pgrep", "-P", str(os.getpid())]).split()]


def write(offset):
    names = dict(zip(("fully_qualified_namespace", "eventhub_name", "consumer_group"), GROUP))
    store.update_checkpoint({**names, "partition_id": "0", "offset": offset})


def use_inherited_stores():
    for call in (lambda: write("1"), lambda: asyncio.run(store_aio.list_checkpoints(*GROUP))):
        try:
            call()
        except tenure.TenureError as error:
            assert error.code == "forked", error
        else:
            raise AssertionError("a child has used its parent's store")
    store.close()  # as a with statement does
    asyncio.run(store_aio.close())


def use_fresh_store():
    unused.list_checkpoints(*GROUP)
    unused.close()


def fork(target):
    child = multiprocessing.get_context("fork").Process(target=target)
    child.start()
    child.join(30)
    hangs = child.exitcode is None
    child.kill()
    assert not hangs and child.exitcode == 0, f"hangs: {hangs}, exit code: {child.exitcode}"


store, store_aio = tenure.TenureCheckpointStore(), tenure.aio.TenureCheckpointStore()
unused = tenure.TenureCheckpointStore()
store.list_checkpoints(*GROUP)
asyncio.run(store_aio.list_checkpoints(*GROUP))
started = services()
for service in started:
    os.kill(service, signal.SIGSTOP)
writing = threading.Thread(target=write, args=("9" * 200_000,))  # more than a pipe holds
writing.start()
for _ in range(5):
    fork(use_inherited_stores)
for service in started:
    os.kill(service, signal.SIGCONT)
writing.join()
fork(use_fresh_store)
store.list_checkpoints(*GROUP)
assert services() == started, "a child has ended its parent's session"
store.close()
asyncio.run(store_aio.close())
