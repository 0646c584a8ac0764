// A test of a program that uses etcd: does its counter stay right when the leader fails?
package example

import (
	"context"
	"strconv"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// increment adds one to the counter. After an error the caller does not know whether it did.
func increment(client *clientv3.Client) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	for {
		got, err := client.Get(ctx, "counter")
		if err != nil {
			return err
		}
		count, revision := 0, int64(0)
		if len(got.Kvs) > 0 {
			count, _ = strconv.Atoi(string(got.Kvs[0].Value))
			revision = got.Kvs[0].ModRevision
		}
		isUnchanged := clientv3.Compare(clientv3.ModRevision("counter"), "=", revision)
		put := clientv3.OpPut("counter", strconv.Itoa(count+1))
		done, err := client.Txn(ctx).If(isUnchanged).Then(put).Commit()
		if err != nil || done.Succeeded {
			return err
		}
	}
}

func TestCounterIsRightAfterTheLeaderHasLostPower(t *testing.T) {
	cluster := StartCluster(t, "--seed", "7")
	client := cluster.Client()
	succeeded, unknown := 0, 0
	for second := range 4 {
		if second%2 == 1 {
			cluster.Inject(`{"kind": "power_loss", "on": "leader", "duration_ms": 1000}`)
		}
		for end := time.Now().Add(time.Second); time.Now().Before(end) || (succeeded == 0 && unknown < 30); {
			if increment(client) == nil {
				succeeded++
			} else {
				unknown++
			}
		}
	}
	got, err := client.Get(context.Background(), "counter")
	if err != nil {
		t.Fatal(err)
	}
	count, _ := strconv.Atoi(string(got.Kvs[0].Value))
	if succeeded == 0 || count < succeeded || count > succeeded+unknown {
		t.Errorf("the counter is %d after %d increments and %d with an unknown outcome", count, succeeded, unknown)
	}
	t.Logf("the counter is %d after %d increments and %d with an unknown outcome", count, succeeded, unknown)
}
