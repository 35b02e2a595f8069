# A Guaranteed pod that needs the network in its preStop hook, and then 4 s to save its data.
apiVersion: v1
kind: Pod
metadata: {name: saver}
spec:
  terminationGracePeriodSeconds: 120
  volumes: [{name: data, hostPath: {path: /srv}}]
  containers:
  - name: saver
    image: busybox
    command: [sh, -c, 'trap "sleep 4; echo saved >>/data/saved; exit" TERM; sleep 1001d & wait']
    lifecycle: {preStop: {exec: {command: [sh, -c, 'wget -qO- http://192.168.3.1 >>/data/saved']}}}
    volumeMounts: [{name: data, mountPath: /data}]
    resources: {limits: {cpu: 900m, memory: 64Mi}}
