# Pods that ask for most of what a pod can ask for. pod_spec_test.go looks at what they got.
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {color: blue}
---
apiVersion: v1
kind: Secret
metadata: {name: key}
stringData: {word: open}
---
apiVersion: v1
kind: Pod
metadata: {name: confined, labels: {app: confined}, annotations: {note: hello}}
spec:
  hostname: web
  subdomain: sub
  setHostnameAsFQDN: true
  hostAliases: [{ip: 192.0.2.9, hostnames: [far, away]}]
  dnsConfig: {options: [{name: ndots, value: "2"}], searches: [example.org]}
  securityContext:
    runAsUser: 1000
    runAsGroup: 1000
    runAsNonRoot: true
    fsGroup: 2000
    supplementalGroups: [3000]
    sysctls: [{name: net.ipv4.ip_unprivileged_port_start, value: "0"}]
    seccompProfile: {type: RuntimeDefault}
  containers:
  - name: main
    image: nginx
    imagePullPolicy: IfNotPresent
    command: [sleep, infinity]
    resources: {requests: {cpu: 100m, memory: 32Mi}, limits: {cpu: 500m, memory: 64Mi}}
    securityContext:
      readOnlyRootFilesystem: true
      allowPrivilegeEscalation: false
      capabilities: {drop: [ALL], add: [NET_BIND_SERVICE]}
    envFrom:
    - {prefix: P_, configMapRef: {name: settings}}
    - {secretRef: {name: absent, optional: true}}
    env:
    - {name: CPU, valueFrom: {resourceFieldRef: {resource: limits.cpu, divisor: 1m}}}
    - {name: MEMORY, valueFrom: {resourceFieldRef: {resource: requests.memory, divisor: 1Mi}}}
    - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
    - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
    - {name: ACCOUNT, valueFrom: {fieldRef: {fieldPath: spec.serviceAccountName}}}
    - {name: NOTE, valueFrom: {fieldRef: {fieldPath: "metadata.annotations['note']"}}}
    - {name: APP, valueFrom: {fieldRef: {fieldPath: "metadata.labels['app']"}}}
    volumeMounts:
    - {name: scratch, mountPath: /scratch}
    - {name: scratch, mountPath: /sub, subPathExpr: $(APP)}
    - {name: all, mountPath: /all}
    - {name: scratch, mountPath: /all/scratch}
    - {name: memory, mountPath: /memory}
  volumes:
  - {name: scratch, emptyDir: {}}
  - {name: memory, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
  - name: all
    projected:
      defaultMode: 0440
      sources:
      - configMap: {name: settings, items: [{key: color, path: deep/color, mode: 0404}]}
      - secret: {name: key}
      - downwardAPI:
          items:
          - {path: labels, fieldRef: {fieldPath: metadata.labels}}
          - {path: cpu, resourceFieldRef: {containerName: main, resource: limits.cpu, divisor: 1m}}
      - serviceAccountToken: {path: token, expirationSeconds: 600, audience: somebody}
---
apiVersion: v1
kind: Pod
metadata: {name: free, labels: {app: free}}
spec:
  hostPID: true
  shareProcessNamespace: false
  containers:
  - name: web
    image: nginx
    imagePullPolicy: IfNotPresent
    ports:
    - {containerPort: 80, hostPort: 8088}
    - {containerPort: 80, hostPort: 8089, hostIP: 127.0.0.1}
    securityContext: {privileged: true, seccompProfile: {type: Unconfined}}
    volumeMounts: [{name: host, mountPath: /host}]
  volumes: [{name: host, hostPath: {path: /etc/hostname, type: File}}]
---
apiVersion: v1
kind: Pod
metadata: {name: carrier}
spec:
  terminationGracePeriodSeconds: 1
  hostIPC: true
  securityContext: {seccompProfile: {type: Localhost, localhostProfile: no-mkdir.json}}
  initContainers:
  - name: writer
    image: busybox
    imagePullPolicy: IfNotPresent
    command: [sh, -c, "echo \"COLOR='green'\" > /scratch/variables"]
    volumeMounts: [{name: scratch, mountPath: /scratch}]
  containers:
  - name: main
    image: busybox
    imagePullPolicy: IfNotPresent
    command: [sleep, "1000000"]
    env: [{name: COLOR, valueFrom: {fileKeyRef: {volumeName: scratch, path: variables, key: COLOR}}}]
  volumes: [{name: scratch, emptyDir: {}}]
---
apiVersion: v1
kind: Pod
metadata: {name: hungry}
spec:
  restartPolicy: Never
  containers:
  - name: main
    image: nginx
    imagePullPolicy: IfNotPresent
    command: [sh, -c, "echo last words > /dev/termination-log; head -c 64m /dev/zero | tail"]
    resources: {limits: {memory: 16Mi}}
---
apiVersion: v1
kind: Pod
metadata: {name: root-refused}
spec:
  containers:
  - {name: main, image: nginx, imagePullPolicy: IfNotPresent, securityContext: {runAsNonRoot: true}}
---
apiVersion: v1
kind: Pod
metadata: {name: unsafe}
spec:
  securityContext: {sysctls: [{name: kernel.msgmax, value: "1"}]}
  containers: [{name: main, image: nginx, imagePullPolicy: IfNotPresent}]
---
apiVersion: v1
kind: Pod
metadata: {name: stateful}
spec:
  containers: [{name: main, image: nginx, imagePullPolicy: IfNotPresent}]
  volumes: [{name: data, csi: {driver: example.com}}]
---
apiVersion: v1
kind: Pod
metadata: {name: full}
spec:
  restartPolicy: Never
  containers:
  - name: main
    image: nginx
    imagePullPolicy: IfNotPresent
    command: [sh, -c, "head -c 3m /dev/zero > /scratch/file; sleep infinity"]
    volumeMounts: [{name: scratch, mountPath: /scratch}]
  volumes: [{name: scratch, emptyDir: {sizeLimit: 1Mi}}]
