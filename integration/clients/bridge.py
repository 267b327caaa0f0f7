"""Exposes the Python package's stores to a test, one JSON call per line: python3 bridge.py sync|aio."""

import asyncio
import json
import pathlib
import ssl
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import eventhubs_checkpointstore_tenure as sync_package
from eventhubs_checkpointstore_tenure import aio as aio_package

writing = threading.Lock()
stores = {}


def write_line(value):
    with writing:
        sys.stdout.write(json.dumps(value) + "\n")
        sys.stdout.flush()


def open_store(package, call):
    options = call["argument"]
    ca = options.pop("ca", None)
    if ca:
        options["ssl_context"] = ssl.create_default_context(cafile=ca)
    token = options.pop("token_file", None)
    if token:
        options["token"] = lambda: pathlib.Path(token).read_text()
    try:
        stores[call["store"]] = package.TenureCheckpointStore(**options)
    except package.TenureError as error:
        respond_error(call, error)
    else:
        respond(call, None)


def prepare(call):
    """Returns the store's method and its arguments."""
    store, method, argument = stores[call["store"]], call["method"], call["argument"]
    if method.startswith("list_"):
        return getattr(store, method), argument
    if method == "close":
        return store.close, []
    if method == "update_checkpoint" and "sequence_number" in argument:
        argument["sequence_number"] = int(argument["sequence_number"])
    return getattr(store, method), [argument]


def respond(call, result):
    records = [dict(record) for record in result or []]
    for record in records:
        if "sequence_number" in record:
            record["sequence_number"] = str(record["sequence_number"])
    write_line({"id": call["id"], "result": records})


def respond_error(call, error):
    write_line({"id": call["id"], "error": {"code": getattr(error, "code", ""), "message": repr(error)}})


def run(call, method, arguments):
    try:
        respond(call, method(*arguments))
    except Exception as error:
        respond_error(call, error)


async def run_coroutine(call, method, arguments):
    try:
        respond(call, await method(*arguments))
    except Exception as error:
        respond_error(call, error)


def serve_threads():
    with ThreadPoolExecutor(64) as threads:
        for line in sys.stdin:
            call = json.loads(line)
            if call["method"] == "open":
                open_store(sync_package, call)
                continue
            threads.submit(run, call, *prepare(call))


async def serve_loop():
    loop = asyncio.get_running_loop()
    tasks = set()
    while True:
        line = await loop.run_in_executor(None, sys.stdin.readline)
        if not line:
            return
        call = json.loads(line)
        if call["method"] == "open":
            open_store(aio_package, call)
            continue
        task = asyncio.ensure_future(run_coroutine(call, *prepare(call)))
        tasks.add(task)
        task.add_done_callback(tasks.discard)


if sys.argv[1] == "aio":
    asyncio.run(serve_loop())
else:
    serve_threads()
