# A pool for BGP, and one for layer 2 whose Service has its only pod on node2.
apiVersion: metallb.io/v1beta2
kind: BGPPeer
metadata: {namespace: metallb-system, name: router}
spec: {myASN: 64512, peerASN: 64500, peerAddress: 172.30.0.1}
---
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {namespace: metallb-system, name: routed}
spec: {addresses: [10.200.0.1-10.200.0.9]}
---
apiVersion: metallb.io/v1beta1
kind: BGPAdvertisement
metadata: {namespace: metallb-system, name: routed}
spec: {ipAddressPools: [routed]}
---
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {namespace: metallb-system, name: lan}
spec: {addresses: [172.30.0.200/31], autoAssign: false}
---
apiVersion: metallb.io/v1beta1
kind: L2Advertisement
metadata: {namespace: metallb-system, name: lan}
spec: {ipAddressPools: [lan]}
---
apiVersion: v1
kind: Service
metadata: {name: routed}
spec: {type: LoadBalancer, loadBalancerIP: 10.200.0.1, selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: lan}
spec: {type: LoadBalancer, loadBalancerIP: 172.30.0.200, selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: local}
spec:
  type: LoadBalancer
  loadBalancerIP: 172.30.0.201
  externalTrafficPolicy: Local
  selector: {app: local}
  ports: [{port: 80}]
---
apiVersion: v1
kind: Pod
metadata: {name: web-local, labels: {app: local}}
spec:
  nodeName: node2
  containers:
  - name: nginx
    image: nginx:1.12
    volumeMounts: [{name: config, mountPath: /etc/nginx/nginx.conf, subPath: nginx.conf}]
  volumes: [{name: config, configMap: {name: web}}]
