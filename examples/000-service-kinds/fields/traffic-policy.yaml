# externalTrafficPolicy: Local keeps a connection on the node that it came to, and with it the client's address.
apiVersion: v1
kind: Service
metadata:
  name: local-only
spec:
  type: NodePort
  externalTrafficPolicy: Local
  selector: {app: nginx}
  ports:
    - port: 80
      nodePort: 30070
