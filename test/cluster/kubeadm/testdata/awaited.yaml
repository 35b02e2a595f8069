# Each spec of the scheduler waits a minute for pods on every node with these three names.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: kube-proxy-fluentd-elasticsearch-node-problem-detector
  namespace: kube-system
spec:
  selector:
    matchLabels: {app: awaited}
  template:
    metadata:
      labels: {app: awaited}
    spec:
      containers:
      - name: pause
        image: registry.k8s.io/pause:3.10.2
