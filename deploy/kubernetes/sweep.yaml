# A sweep in 20 shards that run at the same time, each on two cores, for eight hours:
#   kubectl apply --filename deploy/kubernetes/sweep.yaml
# A shard that is interrupted goes on where it was. When all are done, merge.yaml makes one report.
#
# No registry has the image. Import it on each node first, or push it to a registry of yours and name that here and in merge.yaml:
#   gunzip --stdout detcd-sim-VERSION-image-PROCESSOR.tar.gz | ctr --namespace k8s.io images import -
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: detcd-sweep
spec:
  accessModes: [ReadWriteMany]
  resources:
    requests:
      storage: 20Gi
---
apiVersion: batch/v1
kind: Job
metadata:
  name: detcd-sweep
spec:
  completionMode: Indexed
  completions: 20
  parallelism: 20
  template:
    spec:
      restartPolicy: OnFailure
      containers:
        - name: sweep
          image: localhost/detcd-sim:0.2.0
          imagePullPolicy: IfNotPresent
          # Codes up to 2 tell what the runs have shown. Only others mean that the shard itself has failed.
          command:
            - sh
            - -c
            - >-
              detcd-sim sweep scenarios/*/*.toml --shard $((JOB_COMPLETION_INDEX + 1))/20 --time 8h --jobs 2
              --results /results; test $? -le 2
          resources:
            requests:
              cpu: "2"
              memory: 4Gi
          volumeMounts:
            - name: results
              mountPath: /results
      volumes:
        - name: results
          persistentVolumeClaim:
            claimName: detcd-sweep
