package main

import (
	"flag"
	"strconv"

	"minato/internal/model"
)

// addProxyFlags defines the data path flags that minato-agent shares with kube-proxy.
func addProxyFlags(fs *flag.FlagSet, s *model.KubeProxySettings) {
	fs.Func("cluster-cidr", "comma-separated pod `CIDRs` of the cluster. Connections to ClusterIPs from other addresses "+
		"are masqueraded (SNAT)", cidrListSetter(&s.ClusterCIDRs))
	fs.Func("detect-local-mode",
		"`mode` for detecting traffic from pods: ClusterCIDR (default), NodeCIDR, BridgeInterface or InterfaceNamePrefix",
		func(text string) (err error) {
			s.DetectLocal, err = model.ParseDetectLocalMode(text)
			return err
		})

	fs.StringVar(&s.BridgeInterface, "pod-bridge-interface", "",
		"`name` of the pods' bridge, for --detect-local-mode BridgeInterface")
	fs.StringVar(&s.InterfacePrefix, "pod-interface-name-prefix", "",
		"`prefix` of the names of the pods' interfaces, for --detect-local-mode InterfaceNamePrefix")

	var nodePorts []string // accumulates over repeated flags
	fs.Func("nodeport-addresses", "comma-separated `CIDRs` of the node IPs that serve NodePorts; also \"primary\" (the "+
		`Node's first IP of each family), "localhost" and "all"; default: all addresses`,
		func(list string) (err error) {
			nodePorts = append(nodePorts, splitList(list)...)
			s.NodePortAddresses, err = model.ParseNodePortAddresses(nodePorts)
			return err
		})

	fs.Var(optionalBool{&s.MasqueradeAll}, "masquerade-all", "masquerade all connections to ClusterIPs")
	fs.Var(optionalBool{&s.RefuseExternalIPs}, "refuse-external-ips", "ignore spec.externalIPs of Services")
}

// optionalBool is a boolean flag.Value that distinguishes "not given" (nil) from false.
type optionalBool struct{ value **bool }

func (optionalBool) IsBoolFlag() bool { return true }
func (b optionalBool) Get() any       { return b.isTrue() }
func (b optionalBool) String() string { return strconv.FormatBool(b.isTrue()) }
func (b optionalBool) isTrue() bool   { return b.value != nil && *b.value != nil && **b.value }

func (b optionalBool) Set(text string) error {
	v, err := strconv.ParseBool(text)
	if err == nil {
		*b.value = &v
	}
	return err
}
