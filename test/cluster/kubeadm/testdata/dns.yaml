# A Corefile of a user.
apiVersion: v1
kind: ConfigMap
metadata:
  name: coredns
  namespace: kube-system
data:
  Corefile: |
    .:53 {
        kubernetes cluster.local in-addr.arpa ip6.arpa {
            pods insecure
            fallthrough in-addr.arpa ip6.arpa
        }
        hosts {
            192.0.2.7 printer.example
            fallthrough
        }
        dnssec # is not supported, so an Event says so
        forward . /etc/resolv.conf
    }
---
# Pods that ask, one on each node.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: client
spec:
  selector:
    matchLabels: {app: client}
  template:
    metadata:
      labels: {app: client}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - {name: dig, image: "centos:7", imagePullPolicy: IfNotPresent, command: [sleep, infinity]}
