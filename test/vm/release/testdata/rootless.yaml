# Pods that need more of a user namespace than those of kinds.yaml.
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Secret, metadata: {name: files}, stringData: {secret: "secret\n"}}
- {apiVersion: v1, kind: ConfigMap, metadata: {name: files}, data: {config: "config\n"}}
- apiVersion: v1
  kind: Pod
  metadata: {name: volumes, labels: {app: guarded}}
  spec:
    securityContext: {runAsUser: 1000, fsGroup: 2000, seccompProfile: {type: RuntimeDefault}}
    volumes:
    - {name: secret, secret: {secretName: files, defaultMode: 0440}}
    - {name: config, configMap: {name: files}}
    - {name: memory, emptyDir: {medium: Memory}}
    containers:
    - name: app
      image: busybox
      imagePullPolicy: Never
      command: [sh, -ec, 'cat /secret /www/config; : >/tmp/new; stat -c "%u %g" /tmp/new; httpd -f -p 8000 -h /www']
      resources: {limits: {cpu: 500m, memory: 64Mi}}
      securityContext: {readOnlyRootFilesystem: true}
      volumeMounts:
      - {name: secret, mountPath: /secret, subPath: secret}
      - {name: config, mountPath: /www}
      - {name: memory, mountPath: /tmp}
- {apiVersion: v1, kind: Service, metadata: {name: guarded},
  spec: {selector: {app: guarded}, ports: [{port: 80, targetPort: 8000}]}}
- {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: guarded},
  spec: {podSelector: {matchLabels: {app: guarded}},
    ingress: [{from: [{podSelector: {matchLabels: {statefulset.kubernetes.io/pod-name: app-0}}}]}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: privileged}, spec: {hostNetwork: true, restartPolicy: Never,
  containers: [{name: app, image: busybox, imagePullPolicy: Never, securityContext: {privileged: true},
    command: [sh, -ec, 'mount -t tmpfs none /tmp; hostname']}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: stranger}, spec: {securityContext: {runAsUser: 1000660000},
  containers: [{name: app, image: busybox, imagePullPolicy: Never}]}}
