package ingress

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"minato/internal/gather/installation"
	"minato/internal/model"
	"minato/internal/source/nginx"
)

// Values are the values for minato's Helm chart.
type Values struct {
	Ingress struct {
		Classes map[string]ClassValues `json:"classes,omitempty"`
	} `json:"ingress"`
}

// ClassValues describe the pods and the Service that take the place of one ingress-nginx.
type ClassValues struct {
	CreateClass  bool                      `json:"createClass"`
	GatewayAPI   bool                      `json:"gatewayAPI"`
	Replicas     int32                     `json:"replicas,omitempty"`
	HostPorts    bool                      `json:"hostPorts,omitempty"`
	NodeSelector map[string]string         `json:"nodeSelector,omitempty"`
	Tolerations  []installation.Toleration `json:"tolerations,omitempty"`
	TCPPorts     []uint16                  `json:"tcpPorts,omitempty"`
	UDPPorts     []uint16                  `json:"udpPorts,omitempty"`
	Service      ServiceValues             `json:"service,omitzero"`
	Config       ClassConfig               `json:"config"`
}

// ServiceValues configure the Service of a class. They never request the address of ingress-nginx, which is still in
// use.
type ServiceValues struct {
	Type          string            `json:"type,omitempty"`
	Annotations   map[string]string `json:"annotations,omitempty"`
	Class         string            `json:"loadBalancerClass,omitempty"`
	TrafficPolicy string            `json:"externalTrafficPolicy,omitempty"`
	SourceRanges  []string          `json:"loadBalancerSourceRanges,omitempty"`
}

// ClassConfig holds the minato-agent flags for one class.
type ClassConfig struct {
	Class      string   `json:"take-over-class"`
	ConfigMap  string   `json:"take-over-configmap,omitempty"` // if empty, minato searches for the ConfigMap
	Flags      []string `json:"take-over-flag,omitempty"`
	Defaults   []string `json:"take-over-default,omitempty"`
	ShareHosts bool     `json:"share-hosts,omitempty"`
}

// parsePolicy parses the flags as minato-agent does.
func (c ClassConfig) parsePolicy() (p model.IngressPolicy, err error) {
	p.ShareHosts = c.ShareHosts
	err = cmp.Or(p.AddTakeOverClasses(c.Class), p.AddTakeOverConfigMaps(c.ConfigMap),
		p.AddTakeOverFlag(strings.Join(c.Flags, "\n")), p.AddTakeOverDefault(strings.Join(c.Defaults, "\n")))
	return p, err
}

// flagsToKeep returns the flags of ingress-nginx that may matter for requests.
func flagsToKeep(c *installation.Controller) (flags []string) {
	for _, f := range c.Flags {
		if f.Name == "maxmind-license-key" { // keep the secret out of values and reports, which get shared
			f.Value = "hidden"
		}
		// Without --publish-service, minato publishes the Service that has the ConfigMap's name. So the flag is needed only
		// if it names another Service.
		selectsStatusService := f.Name == "publish-service" && f.Value != c.Flags.Value("configmap")
		if f.Value != "" && (selectsStatusService || !nginx.IsProcessOnlyFlag(f.Name)) {
			flags = append(flags, "--"+f.Name+"="+strings.Join(strings.Fields(f.Value), " "))
		}
	}
	return flags
}

var invalidClassKeyChars = regexp.MustCompile(`[^a-z0-9]+`)

// addClass adds the values for a replacement, and returns their key in ingress.classes.
func (v *Values) addClass(rp *replacement) (key string) {
	const maxKeyLength = 44 // leaves room for a numeric suffix
	// Derive the key from the class name, and number it if that key is taken.
	name := invalidClassKeyChars.ReplaceAllString(strings.ToLower(rp.mainClass()), "-")
	name = cmp.Or(strings.Trim(name[:min(len(name), maxKeyLength)], "-"), "nginx")
	key = name
	for n := 2; v.Ingress.Classes[key].Config.Class != ""; n++ {
		key = fmt.Sprint(name, "-", n)
	}

	c := ClassValues{
		Replicas:     rp.Replicas,
		HostPorts:    rp.usesHostPorts(),
		NodeSelector: rp.NodeSelector,
		Tolerations:  rp.Tolerations,
		Config:       rp.config,
	}

	for _, stream := range rp.proxyConfig().Streams {
		switch {
		// Do not open a port that is closed today.
		case !rp.isExposedToday(stream):
		case stream.Protocol == model.UDP:
			c.UDPPorts = append(c.UDPPorts, stream.Port)
		default:
			c.TCPPorts = append(c.TCPPorts, stream.Port)
		}
	}

	if len(rp.Services) > 0 {
		old := rp.Services[0]
		c.Service = ServiceValues{
			Type:          old.Type,
			Annotations:   old.Annotations,
			Class:         old.LoadBalancerClass,
			TrafficPolicy: old.TrafficPolicy,
			SourceRanges:  old.SourceRanges,
		}
	} else if rp.Workload != "" {
		// ingress-nginx runs without a Service, so do not expose minato through one either.
		c.Service.Type = "ClusterIP"
	}

	if v.Ingress.Classes == nil {
		v.Ingress.Classes = map[string]ClassValues{}
	}
	v.Ingress.Classes[key] = c
	return key
}

// proxyConfig returns the HTTP proxy settings, which are the same for all classes of the controller.
func (rp *replacement) proxyConfig() *model.ProxyConfig { return rp.snapshot.TakenOverConfigs[0] }

func (rp *replacement) usesHostPorts() bool { return rp.HostNetwork || len(rp.HostPorts) > 0 }

// isExposedToday reports whether clients can reach a port from tcp-services or udp-services through ingress-nginx.
func (rp *replacement) isExposedToday(stream model.Stream) bool {
	reachesStream := func(p installation.Port) bool {
		return p.Target == int32(stream.Port) && p.UDP == (stream.Protocol == model.UDP)
	}
	return rp.HostNetwork || slices.ContainsFunc(rp.HostPorts, reachesStream) ||
		slices.ContainsFunc(rp.Services, func(o installation.Service) bool {
			return slices.ContainsFunc(o.Ports, reachesStream)
		})
}
