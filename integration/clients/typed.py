"""Only type-checked, never run: the installed package's types match the SDK's.

mypy --strict reports an unused "type: ignore", so each of them asserts an error.
"""

import azure.eventhub
import azure.eventhub.aio
import eventhubs_checkpointstore_tenure as tenure
import eventhubs_checkpointstore_tenure.aio as tenure_aio


def use() -> None:
    with tenure.TenureCheckpointStore(endpoints=["localhost:2379"]) as store:
        azure.eventhub.EventHubConsumerClient.from_connection_string("", "$Default", checkpoint_store=store)
        try:
            store.update_checkpoint({"partition_id": "0", "sequence_number": 7})
        except tenure.OwnershipLostError as error:
            print(error.code.upper(), error.transient)
        store.list_ownership("namespace", "hub", 0)  # type: ignore[arg-type]
        store.claim_ownership(["0"])  # type: ignore[list-item]
        store.list_checkpoints("namespace", "hub")  # type: ignore[call-arg]
        store.update_checkpoint("0")  # type: ignore[arg-type]
        _: azure.eventhub.aio.CheckpointStore = store  # type: ignore[assignment]
    tenure.TenureCheckpointStore(endpoint="localhost:2379")  # type: ignore[call-arg]


async def use_aio() -> None:
    async with tenure_aio.TenureCheckpointStore(endpoints="localhost:2379") as store:
        azure.eventhub.aio.EventHubConsumerClient.from_connection_string("", "$Default", checkpoint_store=store)
        await store.update_checkpoint({"partition_id": "0", "sequence_number": 7})
        await store.list_ownership("namespace", "hub", 0)  # type: ignore[arg-type]
        await store.claim_ownership(["0"])  # type: ignore[list-item]
        await store.list_checkpoints("namespace", "hub")  # type: ignore[call-arg]
        await store.update_checkpoint("0")  # type: ignore[arg-type]
        _: azure.eventhub.CheckpointStore = store  # type: ignore[assignment]
