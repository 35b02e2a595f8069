# The Service of a load balancer in front of the nodes. It needs testdata/web.yaml.
apiVersion: v1
kind: Service
metadata:
  name: checked
spec:
  type: LoadBalancer
  loadBalancerClass: example.com/in-front
  externalTrafficPolicy: Local
  healthCheckNodePort: 30099
  selector: {app: web}
  ports:
  - port: 80
