"""Uses a store in two event loops: python3 loops.py SETTINGS. Prints a line once the second loop is idle."""

import asyncio
import json
import sys

from eventhubs_checkpointstore_tenure.aio import TenureCheckpointStore

GROUP = ("example.servicebus.windows.net", "orders", "$Default")
store = TenureCheckpointStore(**json.loads(sys.argv[1]))


async def wait():
    await store.list_checkpoints(*GROUP)
    print("waiting", flush=True)
    await asyncio.get_running_loop().run_in_executor(None, sys.stdin.read)
    await store.close()


asyncio.run(store.list_checkpoints(*GROUP))
asyncio.run(wait())
