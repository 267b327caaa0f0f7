#!/usr/bin/env bash
# ponytail 0.9.3 (Python, follows a log file) skips the first lines of the new file if the log is rotated while its
# reader is busy, but only if it stores its offset.
#
# Needs:    Python 3 with venv.
# Expected: it returns every line of both files. It supports rotation, and the offset file only matters after a restart.
# Seen:     at the end of the old file, it stores that file's offset with the inode of the new one. It then opens the new
#           file, finds that the stored inode matches, and seeks to the offset if the file is already that long. No error
#           is reported. Without an offset file, the same reader gets every line.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check ponytail==0.9.3

cat >main.py <<'PY'
import os
from ponytail import Follow


def append(log, orders):
    with open(log, "a") as file:
        file.writelines(f"{order}\n" for order in orders)


def follow(log, offset_file):
    append(log, [1, 2, 3])
    lines = Follow(log, offset_filename=offset_file).readlines(none_on_no_data=True)
    read = [next(lines)]

    # While the reader handles order 1, the log is rotated and five more orders arrive.
    os.rename(log, log + ".1")
    append(log, [4, 5, 6, 7, 8])

    read += [next(lines) for _ in range(20)]  # None means that there is no new line.
    return [int(line) for line in read if line]


print("without an offset file:", follow("a.log", None))
print("with an offset file:", follow("b.log", "b.offset"))
PY
seen=$(venv/bin/python main.py)
want='without an offset file: [1, 2, 3, 4, 5, 6, 7, 8]
with an offset file: [1, 2, 3, 7, 8]'

printf 'expected: both readers get orders 1 to 8\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
