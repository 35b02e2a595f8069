apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Node, metadata: {name: node1, labels: {topology.kubernetes.io/zone: a}}, spec: {podCIDRs: [10.244.1.0/24, "fd00:244:1::/64"]}, status: {addresses: [{type: InternalIP, address: 172.30.0.11}, {type: InternalIP, address: "fd00:30::11"}]}}
- {apiVersion: v1, kind: Node, metadata: {name: node2, labels: {topology.kubernetes.io/zone: b}}, spec: {podCIDRs: [10.244.2.0/24, "fd00:244:2::/64"]}, status: {addresses: [{type: InternalIP, address: 172.30.0.12}, {type: InternalIP, address: "fd00:30::12"}]}}
