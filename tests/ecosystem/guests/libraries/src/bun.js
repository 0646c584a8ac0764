// This program writes a key with Bun's fetch once a second, and reads it back.
async function call(method, fields) {
  for (let attempt = 0; ; attempt++) {
    try {
      const options = { method: 'POST', body: JSON.stringify(fields), signal: AbortSignal.timeout(1000) };
      const answer = await fetch(`http://n${(attempt % 3) + 1}:2379/v3/kv/${method}`, options);
      if (answer.ok) return await answer.json();
    } catch (error) {
      console.log(error.message);
    }
    await Bun.sleep(200);
  }
}

for (let round = 1; round <= 8; round++) {
  const key = btoa(`key-${round}`);
  await call('put', { key, value: key });
  if ((await call('range', { key })).kvs[0].value !== key) throw new Error('the value is wrong');
  console.log(`round ${round} is done`);
  await Bun.sleep(1000);
}
