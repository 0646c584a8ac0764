# Makes one report of all shards of sweep.yaml. Its log shows what failed, and the job fails if a guarantee was violated:
#   kubectl apply --filename deploy/kubernetes/merge.yaml
#   kubectl logs --follow job/detcd-merge
apiVersion: batch/v1
kind: Job
metadata:
  name: detcd-merge
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: merge
          image: localhost/detcd-sim:0.2.0
          imagePullPolicy: IfNotPresent
          args: [merge, /results]
          volumeMounts:
            - name: results
              mountPath: /results
      volumes:
        - name: results
          persistentVolumeClaim:
            claimName: detcd-sweep
