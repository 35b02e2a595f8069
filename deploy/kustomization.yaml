# The Service layer on every node of a cluster: kubectl apply -k deploy. See docs/start/without-helm.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- config.yaml # fill in the addresses of your cluster first
- agent.yaml
- proxy.yaml
- leader.yaml # for dns, loadbalancer and ingress
# The rights of a component can be left out if config.yaml leaves out the component too.
- dns.yaml
- loadbalancer.yaml
- ingress.yaml
- gateway.yaml # for ingress; needs Kubernetes 1.30. Without it, set `gateway-api: false` in config.yaml
images:
- name: localhost/minato-agent # of `make image`; give the name in your registry as newName
  newTag: latest
