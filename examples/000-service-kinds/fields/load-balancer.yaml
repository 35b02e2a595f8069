# LoadBalancer: an address for the network outside, for the clients of some ranges only. With policy Local the
# healthCheckNodePort tells a balancer in front which nodes have a pod.
apiVersion: v1
kind: Service
metadata:
  name: balanced
spec:
  type: LoadBalancer
  loadBalancerIP: 172.30.0.222
  loadBalancerSourceRanges: [172.30.0.0/24]
  externalTrafficPolicy: Local
  healthCheckNodePort: 30022
  selector: {app: nginx}
  ports:
    - port: 80
