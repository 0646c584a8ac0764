import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KV;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeoutException;

/** This program writes a key with jetcd once a second, and reads it back. */
public class Rounds {
  public static void main(String[] arguments) throws InterruptedException {
    KV store = Client.builder().endpoints(System.getenv("DETCD_ENDPOINTS").split(",")).build().getKVClient();
    for (int round = 1; round <= 8; round++) {
      while (!write(store, ByteSequence.from(System.getenv("DETCD_NAME") + "/" + round, UTF_8))) {
        Thread.sleep(200);
      }
      System.out.println("round " + round + " is done");
      Thread.sleep(1000);
    }
    System.exit(0);
  }

  static boolean write(KV store, ByteSequence key) throws InterruptedException {
    try {
      store.put(key, key).get(1, SECONDS);
      if (!store.get(key).get(1, SECONDS).getKvs().get(0).getValue().equals(key)) {
        throw new AssertionError("the value is wrong");
      }
      return true;
    } catch (ExecutionException | TimeoutException error) {
      System.out.println(error);
      return false;
    }
  }
}
