#!/bin/sh
# Builds this release of etcd's server from its Go module into bin/etcd: build-etcd.sh v3.5.5
set -eu
go mod init etcd
go mod edit -require "go.etcd.io/etcd/server/v3@$1"
go build -mod=mod -o bin/etcd go.etcd.io/etcd/server/v3
