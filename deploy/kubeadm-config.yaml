# Makes kubeadm write detcd's image into the static pod of etcd, at `kubeadm init`, `join` and `upgrade`. For a new cluster, give this
# file to `kubeadm init --config`. For one that runs, put the two settings into its ClusterConfiguration:
#   kubectl --namespace kube-system edit configmap kubeadm-config
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
etcd:
  local:
    # kubeadm appends /etcd. With localhost, a node that lacks the image asks no public registry for it.
    imageRepository: localhost/detcd
    # 99.0.0 and the version of detcd. `kubeadm upgrade` reads the tag as a version of etcd, and never goes to a lower one. So it
    # does not put etcd's image back, even in a cluster that lacks these settings.
    imageTag: 99.0.0-0.2.0
