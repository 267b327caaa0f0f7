#!/usr/bin/env bash
# azure-eventhub-checkpointstoreblob 1.2.0 (Python) reports a claim as granted when storage is unreachable.
#
# Needs:    Node 26, Python 3 with venv.
# Expected: claim_ownership returns the claims that were stored. If a request fails, it raises or omits the claim.
# Seen:     it omits a claim only after a conflict. After other errors, it logs that the ownership is lost, and returns
#           the claim as granted, even for a partition of another consumer. So a claim with a stale etag is refused
#           while storage is up, and granted while it is down.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

# azurite stands in for Azure's Blob Storage, on this machine.
npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . azurite@3.35.0 >/dev/null
export AZURITE_ACCOUNTS=shop:a2V5
node_modules/.bin/azurite-blob --blobPort 0 --inMemoryPersistence --disableTelemetry --skipApiVersionCheck >log 2>&1 &
until url=$(grep -o 'http://[0-9.:]*' log); do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile \
  azure-eventhub-checkpointstoreblob==1.2.0 azure-eventhub==5.15.1 azure-storage-blob==12.25.1

cat >main.py <<'PY'
import io, logging, socket, sys
from azure.eventhub.extensions.checkpointstoreblob import BlobCheckpointStore
from azure.storage.blob import ContainerClient

log = io.StringIO()
logging.basicConfig(stream=log)
key = dict(account_name='shop', account_key='a2V5')
group = dict(fully_qualified_namespace='shop.servicebus.windows.net', eventhub_name='orders', consumer_group='billing')
ContainerClient(sys.argv[1], 'ownership', key).create_container()
store = BlobCheckpointStore(sys.argv[1], 'ownership', key)

# worker-1 owns the partition. It renews after worker-2 has listed it, so worker-2's etag is stale.
owned = store.claim_ownership([dict(group, partition_id='0', owner_id='worker-1')])
claim = dict(store.list_ownership(**group)[0], owner_id='worker-2')
store.claim_ownership(owned)
print('worker-2 claims:', 'granted' if store.claim_ownership([claim]) else 'refused')

# A port without a listener stands in for an outage. Retries are disabled to save time.
with socket.socket() as closed:
    closed.bind(('127.0.0.1', 0))
    down = BlobCheckpointStore(f'http://127.0.0.1:{closed.getsockname()[1]}/shop', 'ownership', key, retry_total=0)
    print('worker-2 claims during an outage:', 'granted' if down.claim_ownership([claim]) else 'refused')

print('logged as lost:', 'now lost' in log.getvalue())
print('stored owner:', store.list_ownership(**group)[0]['owner_id'])
PY
seen=$(timeout 120 venv/bin/python main.py "$url/shop")
want='worker-2 claims: refused
worker-2 claims during an outage: granted
logged as lost: True
stored owner: worker-1'

printf 'expected: worker-2 is never granted the partition\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: the result was\n%s\n' "$want" >&2
  exit 1
fi
