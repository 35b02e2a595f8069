# An SCTP server, with the socat of the machine.
apiVersion: v1
kind: Pod
metadata: {name: sctp, labels: {app: sctp}}
spec:
  terminationGracePeriodSeconds: 1
  volumes: [{name: machine, hostPath: {path: /}}]
  containers:
  - name: sctp
    image: busybox
    command: [chroot, /machine, socat, -U, 'SCTP6-LISTEN:9000,fork', 'OPEN:/etc/hostname']
    volumeMounts: [{name: machine, mountPath: /machine, readOnly: true}]
---
apiVersion: v1
kind: Service
metadata: {name: sctp}
spec:
  type: LoadBalancer
  ipFamilyPolicy: RequireDualStack
  selector: {app: sctp}
  ports: [{port: 9, targetPort: 9000, protocol: SCTP}]
