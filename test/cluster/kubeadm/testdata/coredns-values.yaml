k8sAppLabelOverride: kube-dns
replicaCount: 2
deployment: {enabled: true}
readinessProbe: {initialDelaySeconds: 0}
service: {name: kube-dns, clusterIP: 10.96.0.10}
servers:
- port: 53
  zones: [{zone: ., scheme: "dns://", use_tcp: true}]
  plugins:
  - {name: health, configBlock: lameduck 5s}
  - {name: ready}
  - {name: log, configBlock: class error}
  - {name: autopath, parameters: "@kubernetes"}
  - {name: kubernetes, parameters: cluster.local in-addr.arpa ip6.arpa, configBlock: pods verified}
  - {name: hosts, parameters: dummy.hosts corp.test, configBlock: 192.0.2.7 db.corp.test}
