import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Election;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.auth.Permission;
import io.etcd.jetcd.election.LeaderKey;
import io.etcd.jetcd.election.LeaderResponse;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.maintenance.SnapshotResponse;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.DeleteOption;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.LeaseOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchResponse;
import io.grpc.stub.StreamObserver;
import java.io.ByteArrayOutputStream;
import java.net.URI;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;

/** Calls every method of the Java library jetcd, and prints what each returns. */
public class Main {
    /** Ids that the server has chosen, and what is printed for them. */
    private static final Map<String, String> hidden = new HashMap<>();

    private static ByteSequence bytes(String text) {
        return ByteSequence.from(text, UTF_8);
    }

    private static void hide(long id, String name) {
        hidden.put(Long.toString(id), name);
        hidden.put(Long.toUnsignedString(id), name);
        hidden.put(Long.toHexString(id), name);
    }

    /** Prints the result of a call, and returns it; null if the call failed. */
    private static <T> T show(String method, Callable<T> call) {
        T result = null;
        String text;
        try {
            result = call.call();
            if (result instanceof CompletableFuture<?> future) {
                text = String.valueOf(future.get(20, TimeUnit.SECONDS));
            } else {
                text = String.valueOf(result);
            }
        } catch (ExecutionException failure) {
            text = failure.getCause().toString();
            result = null;
        } catch (Exception failure) {
            text = failure.toString();
        }
        text = text.replaceAll("\\s+", " ");
        for (var id : hidden.entrySet()) {
            text = text.replace(id.getKey(), id.getValue());
        }
        System.out.println(method + ": " + text);
        return result;
    }

    /** Takes what a server sends on a stream. */
    private record Queue<T>(BlockingQueue<Object> got) implements StreamObserver<T> {
        Queue() {
            this(new LinkedBlockingQueue<>());
        }

        @Override
        public void onNext(T value) {
            got.add(value);
        }

        @Override
        public void onError(Throwable error) {
            got.add(error);
        }

        @Override
        public void onCompleted() {}

        Object next() throws InterruptedException {
            return got.poll(10, TimeUnit.SECONDS);
        }
    }

    public static void main(String[] arguments) throws Exception {
        var endpoint = arguments[0];
        try (var client = Client.builder().endpoints(endpoint).build()) {
            keys(client);
            watches(client);
            leases(client);
            locks(client);
            elections(client);
            cluster(client);
            maintenance(client, endpoint);
            auth(client);
        }
        System.exit(0);
    }

    private static void keys(Client client) {
        var kv = client.getKVClient();
        show("KV.put", () -> kv.put(bytes("a"), bytes("1")));
        show("KV.put withPrevKV", () -> kv.put(bytes("a"), bytes("2"), PutOption.builder().withPrevKV().build()));
        show("KV.get", () -> kv.get(bytes("a")));
        var sorted = GetOption.builder().isPrefix(true).withSortField(GetOption.SortTarget.VALUE);
        show("KV.get sorted", () -> kv.get(bytes(""), sorted.withSortOrder(GetOption.SortOrder.DESCEND).build()));
        show("KV.get of a future revision", () -> kv.get(bytes("a"), GetOption.builder().withRevision(999).build()));
        var isTwo = new Cmp(bytes("a"), Cmp.Op.EQUAL, CmpTarget.value(bytes("2")));
        var put = Op.put(bytes("a"), bytes("3"), PutOption.DEFAULT);
        var get = Op.get(bytes("a"), GetOption.DEFAULT);
        show("KV.txn", () -> kv.txn().If(isTwo).Then(put, get).Else(get).commit());
        show("KV.txn, else", () -> kv.txn().If(isTwo).Then(put, get).Else(get).commit());
        show("KV.delete", () -> kv.delete(bytes("a"), DeleteOption.builder().withPrevKV(true).build()));
        show("KV.delete of nothing", () -> kv.delete(bytes("a")));
        show("KV.compact", () -> kv.compact(3));
        show("KV.compact again", () -> kv.compact(3));
    }

    private static void watches(Client client) throws Exception {
        var kv = client.getKVClient();
        var got = new LinkedBlockingQueue<Object>();
        var option = WatchOption.builder().isPrefix(true).withPrevKV(true).withCreateNotify(true).build();
        Watch.Listener listener = Watch.listener((WatchResponse response) -> got.add(events(response)), got::add);
        try (var watcher = client.getWatchClient().watch(bytes("w"), option, listener)) {
            show("Watch.watch", () -> got.poll(10, TimeUnit.SECONDS));
            kv.put(bytes("w1"), bytes("1")).get();
            show("Watch.watch, a put", () -> got.poll(10, TimeUnit.SECONDS));
            kv.delete(bytes("w1")).get();
            show("Watch.watch, a deletion", () -> got.poll(10, TimeUnit.SECONDS));
            client.getWatchClient().requestProgress();
            watcher.requestProgress();
            show("Watch.requestProgress", () -> got.poll(10, TimeUnit.SECONDS));
        }
        var compacted = WatchOption.builder().withRevision(1).build();
        try (var watcher = client.getWatchClient().watch(bytes("a"), compacted, listener)) {
            show("Watch.watch of a compacted revision", () -> {
                Object last = null;
                while (!(last instanceof Throwable)) {
                    last = got.poll(10, TimeUnit.SECONDS);
                }
                return last;
            });
        }
    }

    private static String events(WatchResponse response) {
        var text = new StringBuilder("revision " + response.getHeader().getRevision());
        for (var event : response.getEvents()) {
            var kv = event.getKeyValue();
            text.append(" ").append(event.getEventType()).append(" ").append(kv.getKey()).append("=").append(kv.getValue());
            text.append(" before: ").append(event.getPrevKV().getValue());
        }
        return text.toString();
    }

    private static void leases(Client client) throws Exception {
        var lease = client.getLeaseClient();
        var id = lease.grant(100).get().getID();
        hide(id, "LEASE");
        show("Lease.grant", () -> id);
        var option = PutOption.builder().withLeaseId(id).build();
        show("KV.put withLeaseId", () -> client.getKVClient().put(bytes("leased"), bytes("1"), option));
        Thread.sleep(1_100);
        show("Lease.timeToLive", () -> lease.timeToLive(id, LeaseOption.builder().withAttachedKeys().build()));
        show("Lease.keepAliveOnce", () -> lease.keepAliveOnce(id));
        var renewals = new Queue<LeaseKeepAliveResponse>();
        try (var keeper = lease.keepAlive(id, renewals)) {
            show("Lease.keepAlive", renewals::next);
        }
        show("Lease.revoke", () -> lease.revoke(id));
        show("Lease.revoke again", () -> lease.revoke(id));
    }

    private static void locks(Client client) throws Exception {
        var lock = client.getLockClient();
        var lease = client.getLeaseClient().grant(100).get().getID();
        hide(lease, "LOCK");
        show("Lock.lock", () -> lock.lock(bytes("lock"), lease));
        show("Lock.lock without its lease", () -> lock.lock(bytes("lock"), 7));
        show("Lock.unlock", () -> lock.unlock(bytes("lock/" + Long.toHexString(lease))));
    }

    private static void elections(Client client) throws Exception {
        var election = client.getElectionClient();
        var lease = client.getLeaseClient().grant(100).get().getID();
        hide(lease, "ELECTION");
        show("Election.leader of none", () -> election.leader(bytes("election")));
        LeaderKey leader = election.campaign(bytes("election"), lease, bytes("first")).get().getLeader();
        show("Election.campaign", () -> leader.getKey() + " " + leader.getRevision());
        show("Election.leader", () -> election.leader(bytes("election")));
        var seen = new LinkedBlockingQueue<Object>();
        election.observe(bytes("election"), new Election.Listener() {
            @Override
            public void onNext(LeaderResponse response) {
                seen.add(response.getKv().getValue());
            }

            @Override
            public void onError(Throwable error) {
                seen.add(error);
            }

            @Override
            public void onCompleted() {}
        });
        show("Election.observe", () -> seen.poll(10, TimeUnit.SECONDS));
        show("Election.proclaim", () -> election.proclaim(leader, bytes("second")));
        show("Election.observe, a change", () -> seen.poll(10, TimeUnit.SECONDS));
        show("Election.resign", () -> election.resign(leader));
        show("Election.proclaim after that", () -> election.proclaim(leader, bytes("third")));
    }

    private static void cluster(Client client) throws Exception {
        var cluster = client.getClusterClient();
        show("Cluster.listMember", cluster::listMember);
        var own = cluster.listMember().get().getMembers().get(0);
        show("Cluster.updateMember", () -> cluster.updateMember(own.getId(), own.getPeerURIs()));
        var added = cluster.addMember(List.of(URI.create("http://127.0.0.1:9")), true).get().getMember();
        hide(added.getId(), "ADDED");
        show("Cluster.addMember", added::isLearner);
        show("Cluster.removeMember", () -> cluster.removeMember(added.getId()));
        show("Cluster.removeMember again", () -> cluster.removeMember(added.getId()));
    }

    private static void maintenance(Client client, String endpoint) {
        var maintenance = client.getMaintenanceClient();
        show("Maintenance.listAlarms", maintenance::listAlarms);
        show("Maintenance.defragmentMember", () -> maintenance.defragmentMember(endpoint));
        show("Maintenance.statusMember", () -> maintenance.statusMember(endpoint).get().getVersion());
        show("Maintenance.hashKV", () -> maintenance.hashKV(endpoint, 0).get().getHash() != 0);
        show("Maintenance.snapshot", () -> maintenance.snapshot(new ByteArrayOutputStream()).get() > 10_000);
        var parts = new Queue<SnapshotResponse>();
        maintenance.snapshot(parts);
        show("Maintenance.snapshot, a part", () -> parts.next() instanceof SnapshotResponse);
        show("Maintenance.moveLeader to an unknown member", () -> maintenance.moveLeader(7));
    }

    private static void auth(Client client) {
        var auth = client.getAuthClient();
        var type = Permission.Type.READ;
        show("Auth.roleAdd", () -> auth.roleAdd(bytes("r")));
        show("Auth.roleGrantPermission", () -> auth.roleGrantPermission(bytes("r"), bytes("a"), bytes("b"), type));
        show("Auth.roleGet", () -> auth.roleGet(bytes("r")));
        show("Auth.roleList", auth::roleList);
        show("Auth.userAdd", () -> auth.userAdd(bytes("u"), bytes("p")));
        show("Auth.userGrantRole", () -> auth.userGrantRole(bytes("u"), bytes("r")));
        show("Auth.userGet", () -> auth.userGet(bytes("u")));
        show("Auth.userList", auth::userList);
        show("Auth.userChangePassword", () -> auth.userChangePassword(bytes("u"), bytes("q")));
        show("Auth.authEnable", auth::authEnable);
        show("Auth.authDisable", auth::authDisable);
        show("Auth.userRevokeRole", () -> auth.userRevokeRole(bytes("u"), bytes("r")));
        show("Auth.userDelete", () -> auth.userDelete(bytes("u")));
        show("Auth.roleRevokePermission", () -> auth.roleRevokePermission(bytes("r"), bytes("a"), bytes("b")));
        show("Auth.roleDelete", () -> auth.roleDelete(bytes("r")));
    }
}
