# A PersistentVolume for a folder of the machine, and a pod that uses it.
apiVersion: v1
kind: PersistentVolume
metadata: {name: task-pv-volume, annotations: {pv.beta.kubernetes.io/gid: "1234"}}
spec: {storageClassName: manual, capacity: {storage: 10Gi}, accessModes: [ReadWriteOnce], hostPath: {path: FOLDER}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: task-pv-claim}
spec: {storageClassName: manual, accessModes: [ReadWriteOnce], resources: {requests: {storage: 3Gi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: task-pv-pod}
spec:
  containers:
  - name: nginx
    image: nginx
    volumeMounts: [{name: data, mountPath: /usr/share/nginx/html}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: task-pv-claim}}]
