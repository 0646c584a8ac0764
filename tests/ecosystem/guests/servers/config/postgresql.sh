#!/bin/sh
# This script makes a database at the first start, and then becomes the server, as the entry point of a container does.
set -eu
if [ ! -d data ]; then
  rm -rf new
  initdb --no-sync --auth=trust --username=postgres --wal-segsize=1 new
  echo 'host all all all trust' >>new/pg_hba.conf
  sync
  mv new data
  sync
fi
# The lock file of a server that has lost power may be torn, and no other server can be running.
rm -f data/postmaster.pid
exec postgres -D data -h '*' -k '' "$@"
