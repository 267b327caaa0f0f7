#!/usr/bin/env bash
# azure-eventhub 5.11.0 (Python) and @azure/event-hubs 6.0.4 (npm) send half of the keys to different partitions.
#
# Needs:    Debian 12, Node 20, Python 3.
# Expected: both send a key's events to one partition, so that consumers get them in order. Their buffered producers
#           choose the partition themselves, and use the hash function of the Event Hubs service for it.
# Seen:     both compute the same hash. Half of the keys have a negative one, whose remainder is positive in Python and
#           negative in JavaScript. So with 32 partitions, 46 % of the keys have another partition.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . @azure/event-hubs@6.0.4 >/dev/null
# The Python package and what it needs are those of Debian 12.
{
  apt-get download python3-azure=20230112+git-1 python3-uamqp=1.5.3-1+b4 python3-typing-extensions python3-six \
    python3-requests python3-urllib3 python3-chardet python3-charset-normalizer python3-idna python3-certifi
} >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do
  dpkg-deb --fsys-tarfile "$package" | tar -x --wildcards --exclude '*/azure/mgmt/*' './usr/lib/python3/*'
done

cat >main.js <<'JS'
const { mapPartitionKeyToId } = require('./node_modules/@azure/event-hubs/dist/commonjs/impl/partitionKeyToIdMapper.js')
for (let i = 1; i <= 1000; i++) console.log(`customer-${i} ${mapPartitionKeyToId(`customer-${i}`, 32)}`)
JS
cat >main.py <<'PY'
from azure.eventhub._buffered_producer._partition_resolver import PartitionResolver

resolver = PartitionResolver(range(32))
for i in range(1, 1001):
    print(f"customer-{i}", resolver.get_partition_id_by_partition_key(f"customer-{i}"))
PY
node main.js >node
PYTHONPATH=usr/lib/python3/dist-packages /usr/bin/python3 -S main.py >python
seen=$(join <(sort node) <(sort python) | awk '
  $1 ~ /-[1-4]$/ { printf "%s: partition %2d from Node, %2d from Python\n", $1, $2, $3 }
  $2 != $3 { apart++ }
  END { print apart " of 1000 keys go to different partitions" }')
want='customer-1: partition 23 from Node, 23 from Python
customer-2: partition  7 from Node,  7 from Python
customer-3: partition 26 from Node,  6 from Python
customer-4: partition 22 from Node, 10 from Python
460 of 1000 keys go to different partitions'

printf 'expected: each key goes to one partition\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
