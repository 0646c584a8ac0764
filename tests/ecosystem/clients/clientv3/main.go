// Calls every method of etcd's own client library, clientv3, and prints what each returns.
package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/leasing"
	"go.etcd.io/etcd/client/v3/mirror"
	"go.etcd.io/etcd/client/v3/namespace"
	"go.etcd.io/etcd/client/v3/naming/endpoints"
	"go.etcd.io/etcd/client/v3/ordering"
	"go.uber.org/zap"
)

var ctx, _ = context.WithTimeout(context.Background(), time.Minute)

// Ids that the server has chosen, and what is printed for them.
var chosen []string

func hide(id int64, name string) {
	chosen = append(chosen, strconv.FormatInt(id, 10), name, strconv.FormatUint(uint64(id), 10), name, strconv.FormatInt(id, 16), name)
}

func show(method string, result any, err error) {
	text := fmt.Sprintf("%+v", result)
	if response, ok := result.(clientv3.WatchResponse); ok {
		text = fmt.Sprint(response.Header.Revision, response.Created, response.Canceled, response.CompactRevision)
		for _, event := range response.Events {
			text += " " + event.Type.String() + " " + event.Kv.String() + " before: " + event.PrevKv.String()
		}
	}
	if err != nil {
		text = fmt.Sprintf("%T: %v", err, err)
	}
	fmt.Println(method+":", strings.NewReplacer(chosen...).Replace(text))
}

func main() {
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{os.Args[1]}, DialTimeout: 5 * time.Second, Logger: zap.NewNop()})
	if err != nil {
		panic(err)
	}
	keys(client)
	watches(client)
	leases(client)
	recipes(client)
	wrappers(client)
	cluster(client)
	maintenance(client)
	auth(client)
	show("Client.Sync", nil, client.Sync(ctx))
	show("Client.Endpoints", client.Endpoints(), nil)
	show("Client.Close", nil, client.Close())
}

func keys(client *clientv3.Client) {
	put, err := client.Put(ctx, "a", "1")
	show("KV.Put", put, err)
	put, err = client.Put(ctx, "a", "2", clientv3.WithPrevKV())
	show("KV.Put WithPrevKV", put, err)
	put, err = client.Put(ctx, "a", "", clientv3.WithIgnoreValue())
	show("KV.Put WithIgnoreValue", put, err)
	put, err = client.Put(ctx, "", "")
	show("KV.Put without a key", put, err)
	for i := range 5 {
		client.Put(ctx, fmt.Sprintf("b%d", i), strings.Repeat("x", 5-i))
	}
	gets := map[string][]clientv3.OpOption{
		"1":                 nil,
		"2 WithPrefix":      {clientv3.WithPrefix(), clientv3.WithLimit(2)},
		"3 WithSort":        {clientv3.WithPrefix(), clientv3.WithSort(clientv3.SortByValue, clientv3.SortDescend)},
		"4 WithRev":         {clientv3.WithRev(3), clientv3.WithFromKey()},
		"5 WithCountOnly":   {clientv3.WithPrefix(), clientv3.WithCountOnly()},
		"6 WithKeysOnly":    {clientv3.WithRange("b3"), clientv3.WithKeysOnly(), clientv3.WithSerializable()},
		"7 WithLastRev":     clientv3.WithLastRev(),
		"8 WithFirstCreate": clientv3.WithFirstCreate(),
		"9 WithMinModRev":   {clientv3.WithPrefix(), clientv3.WithMinModRev(6), clientv3.WithMaxCreateRev(7)},
	}
	for i := 1; i <= 9; i++ {
		for name, options := range gets {
			if strings.HasPrefix(name, strconv.Itoa(i)) {
				get, err := client.Get(ctx, "b", options...)
				show("KV.Get "+name[1:], get, err)
			}
		}
	}
	get, err := client.Get(ctx, "a", clientv3.WithRev(1_000))
	show("KV.Get at a future revision", get, err)
	txn, err := client.Txn(ctx).
		If(clientv3.Compare(clientv3.Value("a"), "=", "2"), clientv3.Compare(clientv3.Version("b1"), ">", 0)).
		Then(clientv3.OpPut("a", "3"), clientv3.OpGet("b", clientv3.WithPrefix()), clientv3.OpDelete("b4", clientv3.WithPrevKV())).
		Else(clientv3.OpGet("a")).Commit()
	show("KV.Txn", txn, err)
	txn, err = client.Txn(ctx).Then(clientv3.OpPut("a", "4"), clientv3.OpPut("a", "5")).Commit()
	show("KV.Txn with a duplicate key", txn, err)
	done, err := client.Do(ctx, clientv3.OpGet("a"))
	show("KV.Do", done.Get(), err)
	deleted, err := client.Delete(ctx, "b", clientv3.WithPrefix(), clientv3.WithPrevKV())
	show("KV.Delete", deleted, err)
	compacted, err := client.Compact(ctx, 5, clientv3.WithCompactPhysical())
	show("KV.Compact", compacted, err)
	compacted, err = client.Compact(ctx, 4)
	show("KV.Compact again", compacted, err)
	get, err = client.Get(ctx, "a", clientv3.WithRev(3))
	show("KV.Get of a compacted revision", get, err)
}

func watches(client *clientv3.Client) {
	watching, stop := context.WithCancel(ctx)
	events := client.Watch(watching, "w", clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithCreatedNotify())
	show("Watcher.Watch", <-events, nil)
	client.Put(ctx, "w1", "1")
	show("Watcher.Watch, a put", <-events, nil)
	client.Delete(ctx, "w1")
	show("Watcher.Watch, a deletion", <-events, nil)
	show("Watcher.RequestProgress", nil, client.RequestProgress(watching))
	show("Watcher.Watch, the progress", <-events, nil)
	stop()
	old := <-client.Watch(ctx, "a", clientv3.WithRev(2))
	show("Watcher.Watch of a compacted revision", old, old.Err())
	filtered := client.Watch(ctx, "f", clientv3.WithFilterPut(), clientv3.WithFragment())
	client.Put(ctx, "f", "1")
	client.Delete(ctx, "f")
	show("Watcher.Watch WithFilterPut", <-filtered, nil)
	show("Watcher.Close", nil, client.Watcher.Close())
	client.Watcher = clientv3.NewWatcher(client)
}

func leases(client *clientv3.Client) {
	lease, err := client.Grant(ctx, 100)
	hide(int64(lease.ID), "LEASE")
	show("Lease.Grant", lease, err)
	client.Put(ctx, "leased", "1", clientv3.WithLease(lease.ID))
	time.Sleep(1100 * time.Millisecond)
	left, err := client.TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys())
	show("Lease.TimeToLive", left, err)
	renewed, err := client.KeepAliveOnce(ctx, lease.ID)
	show("Lease.KeepAliveOnce", renewed, err)
	renewals, err := client.KeepAlive(ctx, lease.ID)
	show("Lease.KeepAlive", <-renewals, err)
	all, err := client.Leases(ctx)
	show("Lease.Leases", all, err)
	revoked, err := client.Revoke(ctx, lease.ID)
	show("Lease.Revoke", revoked, err)
	revoked, err = client.Revoke(ctx, lease.ID)
	show("Lease.Revoke again", revoked, err)
	renewed, err = client.KeepAliveOnce(ctx, lease.ID)
	show("Lease.KeepAliveOnce of a revoked lease", renewed, err)
	left, err = client.TimeToLive(ctx, lease.ID)
	show("Lease.TimeToLive of a revoked lease", left, err)
	get, err := client.Get(ctx, "leased")
	show("Lease.Revoke has deleted its key", get, err)
}

// What the package concurrency builds from the services.
func recipes(client *clientv3.Client) {
	first, err := concurrency.NewSession(client, concurrency.WithTTL(30))
	hide(int64(first.Lease()), "FIRST")
	show("concurrency.NewSession", nil, err)
	second, _ := concurrency.NewSession(client, concurrency.WithTTL(30))
	hide(int64(second.Lease()), "SECOND")
	mutex, other := concurrency.NewMutex(first, "mutex"), concurrency.NewMutex(second, "mutex")
	show("concurrency.Mutex.Lock", nil, mutex.Lock(ctx))
	show("concurrency.Mutex.TryLock of another session", nil, other.TryLock(ctx))
	show("concurrency.Mutex.Unlock", mutex.Key(), mutex.Unlock(ctx))
	show("concurrency.Mutex.TryLock", nil, other.TryLock(ctx))
	election := concurrency.NewElection(first, "election")
	show("concurrency.Election.Campaign", nil, election.Campaign(ctx, "first"))
	leader, err := election.Leader(ctx)
	show("concurrency.Election.Leader", leader, err)
	show("concurrency.Election.Observe", <-election.Observe(ctx), nil)
	show("concurrency.Election.Proclaim", nil, election.Proclaim(ctx, "again"))
	show("concurrency.Election.Resign", nil, election.Resign(ctx))
	stm, err := concurrency.NewSTM(client, func(stm concurrency.STM) error {
		stm.Put("stm", stm.Get("a")+"!")
		return nil
	})
	show("concurrency.NewSTM", stm, err)
	show("concurrency.Session.Close", nil, first.Close())
	second.Close()
}

// Packages that wrap a client.
func wrappers(client *clientv3.Client) {
	space := namespace.NewKV(client.KV, "space/")
	space.Put(ctx, "key", "1")
	get, err := space.Get(ctx, "", clientv3.WithFromKey())
	show("namespace.NewKV", get, err)
	manager, err := endpoints.NewManager(client, "service")
	show("endpoints.NewManager", nil, err)
	show("endpoints.AddEndpoint", nil, manager.AddEndpoint(ctx, "service/1", endpoints.Endpoint{Addr: "1.2.3.4:5"}))
	list, err := manager.List(ctx)
	show("endpoints.List", list, err)
	ordered := ordering.NewKV(client.KV, func(clientv3.Op, clientv3.OpResponse, int64) error { return nil })
	get, err = ordered.Get(ctx, "a")
	show("ordering.NewKV", get, err)
	leased, done, err := leasing.NewKV(client, "leasing/")
	show("leasing.NewKV", nil, err)
	get, err = leased.Get(ctx, "a")
	show("leasing.KV.Get", get.Kvs, err)
	done()
	base, failures := mirror.NewSyncer(client, "space/", 0).SyncBase(ctx)
	show("mirror.SyncBase", (<-base).Kvs, <-failures)
}

func cluster(client *clientv3.Client) {
	members, err := client.MemberList(ctx)
	show("Cluster.MemberList", members, err)
	own := members.Members[0]
	updated, err := client.MemberUpdate(ctx, own.ID, own.PeerURLs)
	show("Cluster.MemberUpdate", updated, err)
	added, err := client.MemberAddAsLearner(ctx, []string{"http://127.0.0.1:9"})
	show("Cluster.MemberAddAsLearner", added != nil && added.Member.IsLearner, err)
	promoted, err := client.MemberPromote(ctx, added.Member.ID)
	show("Cluster.MemberPromote", promoted, err)
	removed, err := client.MemberRemove(ctx, added.Member.ID)
	show("Cluster.MemberRemove", removed, err)
	removed, err = client.MemberRemove(ctx, 7)
	show("Cluster.MemberRemove of an unknown member", removed, err)
	promoted, err = client.MemberPromote(ctx, own.ID)
	show("Cluster.MemberPromote of a voter", promoted, err)
	added, err = client.MemberAdd(ctx, own.PeerURLs)
	show("Cluster.MemberAdd with a known URL", added, err)
}

func maintenance(client *clientv3.Client) {
	endpoint := os.Args[1]
	status, err := client.Status(ctx, endpoint)
	show("Maintenance.Status", []any{status.Version, status.StorageVersion, status.Leader, status.IsLearner, status.Errors}, err)
	alarms, err := client.AlarmList(ctx)
	show("Maintenance.AlarmList", alarms, err)
	alarms, err = client.AlarmDisarm(ctx, &clientv3.AlarmMember{})
	show("Maintenance.AlarmDisarm", alarms, err)
	hash, err := client.HashKV(ctx, endpoint, 0)
	// The hash depends on the ids of leases.
	show("Maintenance.HashKV", []int64{hash.CompactRevision, hash.HashRevision}, err)
	defragmented, err := client.Defragment(ctx, endpoint)
	show("Maintenance.Defragment", defragmented, err)
	moved, err := client.MoveLeader(ctx, 7)
	show("Maintenance.MoveLeader to an unknown member", moved, err)
	snapshot, err := client.SnapshotWithVersion(ctx)
	show("Maintenance.SnapshotWithVersion", snapshot.Version, err)
	bytes, err := io.Copy(io.Discard, snapshot.Snapshot)
	show("Maintenance.SnapshotWithVersion, the data", bytes > 10_000, err)
	downgrade, err := client.Downgrade(ctx, clientv3.DowngradeValidate, "3.5.0")
	show("Downgrade", downgrade, err)
}

func auth(client *clientv3.Client) {
	calls := []struct {
		name string
		call func() (any, error)
	}{
		{"AuthStatus", func() (any, error) { return client.AuthStatus(ctx) }},
		{"RoleAdd", func() (any, error) { return client.RoleAdd(ctx, "r") }},
		{"RoleGrantPermission", func() (any, error) {
			return client.RoleGrantPermission(ctx, "r", "a", "b", clientv3.PermissionType(clientv3.PermRead))
		}},
		{"RoleGet", func() (any, error) { return client.RoleGet(ctx, "r") }},
		{"RoleList", func() (any, error) { return client.RoleList(ctx) }},
		{"UserAdd", func() (any, error) { return client.UserAdd(ctx, "u", "p") }},
		{"UserAddWithOptions", func() (any, error) {
			return client.UserAddWithOptions(ctx, "n", "", &clientv3.UserAddOptions{NoPassword: true})
		}},
		{"UserGrantRole", func() (any, error) { return client.UserGrantRole(ctx, "u", "r") }},
		{"UserGet", func() (any, error) { return client.UserGet(ctx, "u") }},
		{"UserList", func() (any, error) { return client.UserList(ctx) }},
		{"UserChangePassword", func() (any, error) { return client.UserChangePassword(ctx, "u", "q") }},
		{"Authenticate", func() (any, error) { return client.Authenticate(ctx, "u", "q") }},
		{"AuthEnable", func() (any, error) { return client.AuthEnable(ctx) }},
		{"AuthDisable", func() (any, error) { return client.AuthDisable(ctx) }},
		{"UserRevokeRole", func() (any, error) { return client.UserRevokeRole(ctx, "u", "r") }},
		{"UserDelete", func() (any, error) { return client.UserDelete(ctx, "u") }},
		{"RoleRevokePermission", func() (any, error) { return client.RoleRevokePermission(ctx, "r", "a", "b") }},
		{"RoleDelete", func() (any, error) { return client.RoleDelete(ctx, "r") }},
	}
	for _, call := range calls {
		result, err := call.call()
		show("Auth."+call.name, result, err)
	}
}
