import io.fabric8.kubernetes.client.KubernetesClientBuilder;

/** Finds the pod {@code shell} with Fabric8, on which the Java Operator SDK is built. */
public class Pods {
    public static void main(String[] arguments) {
        var pods = new KubernetesClientBuilder().build().pods().list().getItems();
        System.exit(pods.get(0).getMetadata().getName().equals("shell") ? 0 : 1);
    }
}
