// This program writes a key with etcd3 once a second, and waits until its one watch has delivered the value.
const { setTimeout: sleep } = require('node:timers/promises');
const { Etcd3 } = require('etcd3');

async function main() {
  const client = new Etcd3({ hosts: process.env.DETCD_ENDPOINTS.split(',') });
  const seen = new Set();
  const watch = await client.watch().key('key').create();
  watch.on('put', (pair) => seen.add(Number(pair.value)));
  for (let round = 1; round <= 8; round++) {
    while (!seen.has(round)) {
      const put = client.put('key').value(round).options({ deadline: Date.now() + 1000 });
      await put.exec().catch((error) => console.log(error.message));
      await sleep(200);
    }
    console.log(`round ${round} is done`);
    await sleep(1000);
  }
  process.exit(0);
}

main();
