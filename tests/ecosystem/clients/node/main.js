// Calls every method of the JavaScript library etcd3, and prints what each returns.
const { Etcd3 } = require("etcd3");

const client = new Etcd3({ hosts: process.argv[2], dialTimeout: 5_000 });
const hidden = new Map();

function text(result) {
  const plain = (_, value) => (value?.type === "Buffer" ? Buffer.from(value.data).toString() : value);
  let shown = result instanceof Error ? `${result.constructor.name}: ${result.message}` : JSON.stringify(result, plain);
  for (const [id, name] of hidden) {
    shown = shown?.replaceAll(id, name);
  }
  return shown;
}

async function show(method, call) {
  const result = await Promise.resolve().then(call).catch((error) => error);
  console.log(`${method}: ${text(result)}`);
  return result;
}

const once = (emitter, event) => new Promise((resolve) => emitter.once(event, resolve));
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

async function keys() {
  await show("put", () => client.put("a").value("1").exec());
  await show("put.getPrevious", () => client.put("a").value("2").getPrevious());
  await show("put.touch", () => client.put("a").touch());
  await show("put.ignoreLease", () => client.put("a").value("7").ignoreLease());
  await show("get.string", () => client.get("a").string());
  await show("get.number", () => client.get("a").number());
  await show("get.json", () => client.get("a").json());
  await show("get.buffer", () => client.get("a").buffer());
  await show("get.exists", () => Promise.all([client.get("a").exists(), client.get("nothing").exists()]));
  await show("get.revision", () => client.get("a").revision(2).serializable(true).exec());
  await client.put("b").value("1");
  await show("getAll.strings", () => client.getAll().prefix("").sort("Mod", "Descend").limit(5).strings());
  await show("getAll.keys", () => client.getAll().inRange({ start: "a", end: "c" }).keys());
  await show("getAll.numbers", () => client.getAll().all().numbers());
  await show("getAll.count", () => client.getAll().prefix("b").count());
  await show("getAll.exec", () => client.getAll().all().minModRevision(3).exec());
  const txn = () => client.if("a", "Value", "==", "7").and("b", "Version", ">", 0);
  await show("if.then", () => txn().then(client.put("a").value("8"), client.get("b")).else(client.get("a")).commit());
  await show("if.else", () => txn().then(client.put("a").value("9")).else(client.get("a")).commit());
  const space = client.namespace("space/");
  await space.put("key").value("1");
  await show("namespace", () => Promise.all([space.getAll().strings(), client.getAll().prefix("space").keys()]));
  await show("stm", () => client.stm().transact((stm) => stm.get("a").string().then((a) => stm.put("c").value(`${a}!`))));
  await show("stm, its effect", () => client.get("c").string());
  await show("delete.getPrevious", () => client.delete().key("a").getPrevious());
  await show("delete.all", () => client.delete().all().exec());
}

async function watches() {
  const watcher = await client.watch().prefix("w").withPreviousKV().create();
  const [put, , data] = [once(watcher, "put"), await client.put("w1").value("1"), once(watcher, "delete")];
  await show("watch, a put", () => put);
  await client.delete().key("w1");
  await show("watch, a deletion", () => data);
  await show("watch.cancel", () => watcher.cancel());
  const old = await client.watch().key("w1").startRevision("2").only("delete").create();
  await show("watch.startRevision", () => once(old, "delete"));
  await old.cancel();
}

async function leases() {
  const lease = client.lease(100);
  hidden.set(await lease.grant(), "LEASE");
  await show("lease.put", () => lease.put("leased").value("1"));
  await show("lease.keepaliveOnce", () => lease.keepaliveOnce());
  await show("lease.revoke", () => lease.revoke());
  await show("lease.revoked", () => lease.revoked());
  await show("lease.revoke, its effect", () => client.get("leased").exists());
}

async function recipes() {
  const lock = client.lock("lock").ttl(20);
  await show("lock.acquire", () => lock.acquire().then(() => "acquired"));
  hidden.set(await lock.leaseId(), "LOCK");
  await show("lock.acquire of another client", () => client.lock("lock").acquire());
  await show("lock.release", () => lock.release());
  await show("lock.do", () => client.lock("lock").do(() => "done"));
  const election = client.election("election", 20);
  await show("election.leader of none", () => election.leader());
  const campaign = election.campaign("first");
  await show("campaign.wait", () => campaign.wait().then(() => "elected"));
  await show("election.leader", () => election.leader());
  const observer = await election.observe();
  const change = once(observer, "change");
  await show("campaign.proclaim", () => campaign.proclaim("second"));
  await show("observer, a change", () => change);
  await observer.cancel();
  await show("campaign.resign", () => campaign.resign());
}

async function administration() {
  const members = await show("cluster.memberList", () => client.cluster.memberList({}));
  const { ID, peerURLs } = members.members[0];
  await show("cluster.memberUpdate", () => client.cluster.memberUpdate({ ID, peerURLs }));
  await show("cluster.memberRemove", () => client.cluster.memberRemove({ ID: "7" }));
  await show("maintenance.status", () => client.maintenance.status().then(({ version, leader }) => [version, leader]));
  await show("maintenance.alarm", () => client.maintenance.alarm({ action: "Get", memberID: 0, alarm: "None" }));
  await show("maintenance.defragment", () => client.maintenance.defragment());
  await show("maintenance.hash", () => client.maintenance.hash().then(({ hash }) => hash > 0));
  const snapshot = await client.maintenance.snapshot();
  await show("maintenance.snapshot", () => once(snapshot, "data").then(({ blob }) => blob.length > 1_000));
}

async function auth() {
  const [role, user] = [client.role("r"), client.user("u")];
  const name = (them) => (Array.isArray(them) ? them.map(({ name }) => name) : them.name);
  await show("Auth.role.create", () => role.create().then(name));
  await show("Auth.role.grant", () => role.grant({ permission: "Read", range: client.range({ prefix: "a" }) }).then(name));
  await show("Auth.role.permissions", () => role.permissions());
  await show("Auth.user.create", () => user.create("p").then(name));
  await show("Auth.user.addRole", () => user.addRole("r").then(name));
  await show("Auth.user.roles", () => user.roles().then(name));
  await show("Auth.user.setPassword", () => user.setPassword("q").then(name));
  await show("Auth.getRoles", () => client.getRoles().then(name));
  await show("Auth.getUsers", () => client.getUsers().then(name));
  await show("Auth.user.removeRole", () => user.removeRole("r").then(name));
  await show("Auth.user.delete", () => user.delete().then(name));
  await show("Auth.role.delete", () => role.delete().then(name));
}

(async () => {
  for (const part of [keys, watches, leases, recipes, administration, auth]) {
    await part();
  }
  await pause(100);
  client.close();
  process.exit(0);
})();
