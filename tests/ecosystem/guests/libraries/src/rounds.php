<?php
// This program writes a key with PHP's HTTP streams once a second, and reads it back.
function call(string $method, array $fields): array
{
    $http = ['method' => 'POST', 'header' => 'Content-Type: application/json', 'timeout' => 1];
    $context = stream_context_create(['http' => $http + ['content' => json_encode($fields)]]);
    for ($member = 1; ; $member = $member % 3 + 1) {
        if ($answer = file_get_contents("http://n$member:2379/v3/kv/$method", false, $context)) {
            return json_decode($answer, true);
        }
        usleep(200_000);
    }
}

for ($round = 1; $round <= 8; $round++) {
    $key = base64_encode("key-$round");
    call('put', ['key' => $key, 'value' => $key]);
    if (call('range', ['key' => $key])['kvs'][0]['value'] !== $key) {
        throw new Exception('the value is wrong');
    }
    echo "round $round is done\n";
    sleep(1);
}
