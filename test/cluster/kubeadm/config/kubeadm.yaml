apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
nodeRegistration:
  ignorePreflightErrors: [{{.Ignored}}]
  {{if .Compact}}taints: []{{end}}
certificateKey: abababababababababababababababababababababababababababababababab
timeouts: {controlPlaneComponentHealthCheck: 10m, kubernetesAPICall: 5m} # for busy machines
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: {{.Version}}
controlPlaneEndpoint: "{{.Endpoint}}"
encryptionAlgorithm: ECDSA-P256 # RSA keys take seconds
networking:
  podSubnet: "{{.PodCIDR}}{{if .DualStack}},{{.PodCIDR6}}{{end}}"
  serviceSubnet: "{{.ServiceCIDR}}{{if .DualStack}},{{.ServiceCIDR6}}{{end}}"
etcd:
  local:
    extraArgs: [{name: unsafe-no-fsync, value: "true"}]
apiServer:
  extraArgs:
  - {name: token-auth-file, value: "{{.Dir}}/tokens.csv"}
  {{- range $name, $value := .Flags}}
  - {name: "{{$name}}", value: "{{$value}}"}
  {{- end}}
  extraVolumes: [{name: test, hostPath: "{{.Dir}}", mountPath: "{{.Dir}}"}]
controllerManager:
  extraArgs: [{name: leader-elect, value: "{{ne .Endpoint ``}}"}]
scheduler:
  extraArgs: [{name: leader-elect, value: "{{ne .Endpoint ``}}"}]
---
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: "{{.ProxyMode}}"
conntrack: {maxPerCore: 0} # the limit belongs to the whole kernel
oomScoreAdj: 0
---
# The kubelet must not depend on how the real machine has mounted its cgroups, or on its free disk space.
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
resolvConf: /etc/resolv.conf
cgroupDriver: cgroupfs
cgroupsPerQOS: false
enforceNodeAllocatable: [none]
failCgroupV1: false
failSwapOn: false
localStorageCapacityIsolation: false
oomScoreAdj: 0
evictionHard: {memory.available: 1Mi}
imageGCHighThresholdPercent: 100
