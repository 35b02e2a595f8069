# Written by `make manifests` from the chart.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: minato-agent
  namespace: kube-system
---
# It has no address of its own. Its endpoints say which nodes have a live agent.
apiVersion: v1
kind: Service
metadata:
  name: minato-agent
  namespace: kube-system
  labels: {app.kubernetes.io/name: minato-agent}
spec:
  clusterIP: None
  ipFamilyPolicy: PreferDualStack
  selector: {app.kubernetes.io/name: minato-agent}
  ports:
  - {name: metrics, port: 10249}
  - {name: proxy, port: 10256} # tells Ingress pods that the agents forward TCPRoutes and UDPRoutes
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: minato-agent
  namespace: kube-system
  labels: {app.kubernetes.io/name: minato-agent}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: minato-agent}
  # The new agent of a node takes over from the old one while both run, so that clients notice nothing.
  updateStrategy: {"rollingUpdate":{"maxSurge":1,"maxUnavailable":0}}
  template:
    metadata:
      labels: {"app.kubernetes.io/name":"minato-agent"}
      annotations: {"minato.io/config":"24d6f37dae0aaa94cec137bfe1add3cac55e0e71b6c8a8408663a2e5be053a2f"}
    spec:
      serviceAccountName: minato-agent
      hostNetwork: true
      # After a new agent has taken over, the old one finishes its HTTP requests.
      terminationGracePeriodSeconds: 300
      dnsPolicy: Default # the cluster's DNS is behind a Service
      nodeSelector: {"kubernetes.io/os":"linux"}
      tolerations: [{"operator":"Exists"}]
      affinity: {"nodeAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":{"nodeSelectorTerms":[{"matchExpressions":[{"key":"minato.io/agent","operator":"NotIn","values":["off"]}]}]}}}
      priorityClassName: system-node-critical
      containers:
      - name: agent
        image: localhost/minato-agent:latest
        imagePullPolicy: IfNotPresent
        env:
        - {name: NODE_NAME, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: spec.nodeName}}}
        - {name: POD_NAME, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: metadata.name}}}
        - {name: POD_NAMESPACE, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: metadata.namespace}}}
        - {name: POD_IPS, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: status.podIPs}}}
        args:
        - --config=/etc/minato-agent/agent.yaml
        - --node-name=$(NODE_NAME)
        - --heartbeat-key-file=/etc/minato-heartbeat/key
        resources: {"requests":{"cpu":"50m","memory":"64Mi"}}
        # Do not declare ports: the scheduler would find them in use by the old agent, and never start the new one.
        #
        # All agents of a node have the same ports, so the old one may still answer there. Only the first probe asks the
        # new one itself. The others ask at the loopback, because the machine may not have the address of its Node.
        startupProbe:
          exec: {command: [/minato-agent, --config=/etc/minato-agent/agent.yaml, --started]}
          periodSeconds: 2
          timeoutSeconds: 5
          failureThreshold: 150
          terminationGracePeriodSeconds: 30
        readinessProbe: # kube-proxy may have the port, and has no /readyz
          httpGet: {host: 127.0.0.1, path: /livez, port: 10256}
        livenessProbe:
          httpGet: {host: 127.0.0.1, path: /livez, port: 10256}
          failureThreshold: 6
          terminationGracePeriodSeconds: 30
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          seccompProfile: {type: RuntimeDefault}
          seLinuxOptions: {"type":"spc_t"}
          capabilities:
            drop: [ALL]
            add:
            - NET_ADMIN # rules of nftables, and connections that are tracked
            - NET_RAW # ARP and NDP for the addresses of load balancers, and TCP resets
            - NET_BIND_SERVICE # ports 80 and 443 of Ingress
        volumeMounts:
        - {name: config, mountPath: /etc/minato-agent, readOnly: true}
        - {name: heartbeat, mountPath: /etc/minato-heartbeat, readOnly: true}
        - {name: state, mountPath: /var/lib/minato-agent}
        - {name: settings, mountPath: /host/proc/sys/net}
        - {name: xtables-lock, mountPath: /run/xtables.lock}
      volumes:
      - name: config
        configMap: {name: minato-agent}
      - name: heartbeat # docs/guides/loadbalancer.md says how to create this Secret
        secret: {secretName: minato-heartbeat, optional: true, items: [{key: key, path: key}]}
      - name: state # by which an agent takes over from another
        hostPath: {path: /var/lib/minato-agent, type: DirectoryOrCreate}
      - name: settings # how long idle connections are remembered; the container's own /proc/sys is read-only
        hostPath: {path: /proc/sys/net, type: Directory}
      - name: xtables-lock # shared by all programs that change iptables
        hostPath: {path: /run/xtables.lock, type: FileOrCreate}
