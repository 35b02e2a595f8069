# The pods write to the folder OUT how they were stopped. They wait for each other, so they only end if both are
# stopped at once.
apiVersion: v1
kind: Service
metadata: {name: server}
spec: {selector: {app: server}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Pod
metadata: {name: server, labels: {app: server}}
spec:
  nodeName: node1
  terminationGracePeriodSeconds: 600
  volumes: [{name: out, hostPath: {path: OUT}}]
  containers:
  - name: main
    image: busybox
    command:
    - sh
    - -c
    - |
      trap 'until grep -q sidecar /out/order; do sleep 0.1; done; exit' TERM
      mkdir /www; echo served >/www/index.html
      httpd -f -vv -h /www 2>>/out/requests & echo >/out/server; wait
    ports: [{name: web, containerPort: 80}]
    lifecycle: {preStop: {httpGet: {port: web, path: /goodbye}}}
    volumeMounts: [{name: out, mountPath: /out}]
---
apiVersion: v1
kind: Pod
metadata: {name: saver}
spec:
  nodeName: node2
  restartPolicy: OnFailure # it ends with 0, and must come back all the same
  terminationGracePeriodSeconds: 600
  volumes: [{name: out, hostPath: {path: OUT}}]
  initContainers:
  - name: sidecar
    image: busybox
    restartPolicy: Always
    command: [sh, -c, "trap 'echo sidecar >>/out/order; exit' TERM; echo >/out/sidecar; sleep 9999 & wait"]
    volumeMounts: [{name: out, mountPath: /out}]
  containers:
  - name: main
    image: busybox
    command: [sh, -c, "trap 'sleep 3; echo saved >>/out/order; exit 0' TERM; echo >/out/saver; sleep 9999 & wait"]
    lifecycle:
      preStop: {exec: {command: [sh, -c, "until grep -q goodbye /out/requests; do sleep 0.1; done; sh /out/hook >>/out/order"]}}
    volumeMounts: [{name: out, mountPath: /out}]
