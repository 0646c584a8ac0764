#!/bin/sh
# This script makes a database at the first start, and then becomes the server, as the entry point of a container does.
set -eu
if [ ! -d data ]; then
  initdb --no-sync --auth=trust --username=postgres --wal-segsize=1 data
  echo 'host all all all trust' >>data/pg_hba.conf
fi
exec postgres -D data -h '*'
