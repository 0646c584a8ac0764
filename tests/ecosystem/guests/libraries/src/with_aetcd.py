"""Writes a key with aetcd once a second, and expects it from a read and from a watch."""

import asyncio

import aetcd  # type: ignore[import-not-found]


async def write(key: bytes) -> None:
    async with aetcd.Client(host="n1", timeout=1) as client:
        watch = await client.watch(key)
        await client.put(key, key)
        assert (await client.get(key)).value == key
        assert (await anext(aiter(watch))).kv.value == key


async def main() -> None:
    for number in range(1, 9):
        while True:
            try:
                await asyncio.wait_for(write(b"key-%d" % number), 2)
                break
            except (aetcd.ClientError, TimeoutError) as error:
                print(repr(error))
                await asyncio.sleep(0.2)
        print(f"round {number} is done")
        await asyncio.sleep(1)


asyncio.run(main())
