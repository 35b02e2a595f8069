apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {team: a}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web, track: stable}}
  template:
    metadata: {labels: {app: web, track: stable}}
    spec:
      initContainers:
      - {name: setup, image: x, ports: [{name: setup, containerPort: 7000}]}
      - {name: sidecar, image: x, restartPolicy: Always, ports: [{name: metrics, containerPort: 9090}]}
      containers:
      - name: web
        image: x
        ports: [{name: http, containerPort: 8080}, {name: quic, containerPort: 8443, protocol: UDP}]
---
apiVersion: apps/v1
kind: ReplicaSet
metadata: {name: canary}
spec:
  selector: {matchLabels: {app: web, track: canary}}
  template:
    metadata: {labels: {app: web, track: canary}}
    spec:
      hostname: bird
      subdomain: all
      containers: [{name: web, image: x, ports: [{name: http, containerPort: 8081}]}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 2
  ordinals: {start: 3}
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec: {containers: [{name: db, image: x, ports: [{name: sql, containerPort: 5432}]}]}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: exporter}
spec:
  selector: {matchLabels: {app: exporter}}
  template:
    metadata: {labels: {app: exporter}}
    spec:
      hostNetwork: true
      containers: [{name: exporter, image: x, ports: [{name: metrics, containerPort: 9100}]}]
---
apiVersion: v1
kind: ReplicationController
metadata: {name: old}
spec:
  template:
    metadata: {labels: {app: old}}
    spec: {dnsPolicy: Default, containers: [{name: old, image: x}]}
---
apiVersion: batch/v1
kind: Job
metadata: {name: train}
spec:
  completionMode: Indexed
  completions: 1
  template:
    spec: {subdomain: train, restartPolicy: Never, containers: [{name: train, image: x}]}
---
apiVersion: v1
kind: Pod
metadata: {name: bare, labels: {app: web}}
spec: {containers: [{name: bare, image: x}]}
---
apiVersion: v1
kind: Service
metadata: {name: web, labels: {tier: front}}
spec:
  selector: {app: web}
  ports:
  - {name: named, port: 80, targetPort: http, appProtocol: http}
  - {name: sidecar, port: 81, targetPort: metrics}
  - {name: init, port: 82, targetPort: setup}
  - {name: wrong-protocol, port: 83, targetPort: quic}
  - {name: udp, port: 83, targetPort: quic, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata: {name: all}
spec: {clusterIP: None, selector: {app: web}}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {clusterIP: None, publishNotReadyAddresses: true, selector: {app: db}, ports: [{port: 5432}]}
---
apiVersion: v1
kind: Service
metadata: {name: db-4}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  sessionAffinity: ClientIP
  selector: {statefulset.kubernetes.io/pod-name: db-4}
  ports: [{port: 1, targetPort: sql}]
---
apiVersion: v1
kind: Service
metadata: {name: exporter}
spec: {type: NodePort, ipFamilyPolicy: PreferDualStack, selector: {app: exporter}, ports: [{port: 9100}]}
---
apiVersion: v1
kind: Service
metadata: {name: old}
spec:
  type: LoadBalancer
  allocateLoadBalancerNodePorts: false
  ipFamilies: [IPv6]
  selector: {app: old}
  ports: [{port: 80, targetPort: 0}]
---
apiVersion: v1
kind: Service
metadata: {name: train}
spec: {clusterIP: None, selector: {job-name: train}}
---
apiVersion: v1
kind: Service
metadata: {name: nobody}
spec: {clusterIP: 10.96.7.7, externalIPs: [203.0.113.9], selector: {app: nobody}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: alias}
spec: {type: ExternalName, externalName: example.org, selector: {app: web}}
---
apiVersion: v1
kind: Service
metadata: {name: empty-selector}
spec: {selector: {}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: legacy}
spec: {clusterIP: None, ports: [{name: sql, port: 3306}]}
---
apiVersion: v1
kind: Endpoints
metadata: {name: legacy, labels: {site: b}}
subsets:
- addresses: [{ip: 203.0.113.1, hostname: first}, {ip: "2001:db8:9::1"}]
  notReadyAddresses: [{ip: 203.0.113.2}]
  ports: [{name: sql, port: 3306}]
- addresses: [{ip: 203.0.113.3}]
  ports: [{name: sql, port: 3307}]
---
apiVersion: v1
kind: Service
metadata: {name: sliced}
spec: {ports: [{port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: sliced-slice1, labels: {kubernetes.io/service-name: sliced}}
addressType: IPv4
ports: [{port: 8080}]
endpoints: [{addresses: [203.0.113.4]}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: egress}
spec: {podSelector: {}, egress: [{ports: [{port: 53}]}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: ingress}
spec: {podSelector: {}, egress: [], ingress: [{ports: [{port: http}]}]}
