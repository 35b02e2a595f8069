package nginx

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"minato/internal/model"
)

// Streams is what a ConfigMap such as tcp-services asks for.
type Streams struct {
	All      []model.Stream // by port
	Findings model.Findings // entries that are left out, worded for the administrator
}

// ParseStreams reads the ConfigMap of --tcp-services-configmap or --udp-services-configmap. Its keys are ports, and its
// values NAMESPACE/SERVICE:PORT[:PROXY[:PROXY]].
func ParseStreams(name model.ObjectName, protocol model.Protocol, data map[string]string) (out Streams) {
	for _, key := range slices.Sorted(maps.Keys(data)) {
		s, err := parseStream(protocol, key, data[key])
		upstreamToo := err != nil
		switch {
		case err != nil:
		case protocol == model.TCP && isProxyPort(s.Port):
			err = errors.New("minato's proxies need this port themselves; choose another one")
		case slices.ContainsFunc(out.All, func(o model.Stream) bool { return o.Port == s.Port }):
			err = errors.New("another key names the same port")
		case len(out.All) == model.MaxStreams:
			err = fmt.Errorf("minato serves %d ports at most; give the others a Service of type LoadBalancer", len(out.All))
		default:
			out.All = append(out.All, s)
			continue
		}

		problem := model.ValueInvalid.Findingf("key %.20s of ConfigMap %s has no effect: %v", key, name, err)
		out.Findings = append(out.Findings, problem.SharedIf(upstreamToo))
	}

	slices.SortFunc(out.All, model.Stream.Compare)
	return out
}

// isProxyPort reports whether an Ingress pod listens at a port for HTTP, metrics, health checks or Gateways.
func isProxyPort(port uint16) bool {
	return slices.Contains([]uint16{10080, 10443, model.MetricsPort, model.HealthPort}, port) ||
		model.IsGatewayTargetPort(int(port))
}

func parseStream(protocol model.Protocol, key, value string) (model.Stream, error) {
	port, err := strconv.ParseUint(key, 10, 16)
	s := model.Stream{Protocol: protocol, Port: uint16(port)}
	switch {
	case err != nil || port == 0:
		return s, errors.New("it is not a port")
	case slices.Contains([]uint16{80, 442, 443, 8181, 10245, 10246, 10247, 10254}, s.Port):
		return s, errors.New("ingress-nginx reserves this port")
	}

	malformed := fmt.Errorf("%.100q is not NAMESPACE/SERVICE:PORT", value)
	parts := strings.Split(value, ":")
	if s.Service, err = model.ParseObjectName(parts[0]); err != nil || parts[0] == "" || len(parts) < 2 || parts[1] == "" {
		return s, malformed
	}

	switch number, err := strconv.Atoi(parts[1]); {
	case err != nil:
		s.PortName = parts[1]
	case number < 1 || number > math.MaxUint16:
		return s, malformed
	default:
		s.ServicePort = uint16(number)
	}

	if protocol == model.TCP {
		s.AcceptProxyProtocol = len(parts) >= 3 && strings.EqualFold(parts[2], "PROXY")
		s.SendProxyProtocol = len(parts) == 4 && strings.EqualFold(parts[3], "PROXY")
	}
	return s, nil
}

// readStreams reads the ConfigMaps that the flags name, and the keys for their ports.
func (g *GlobalConfig) readStreams(keys *reader) {
	g.StreamSettings = keys.readStreamSettings()
	read := func(protocol model.Protocol, name model.ObjectName) {
		data, _ := g.loadConfigMap(fmt.Sprintf("flag --%s-services-configmap", protocol), name)
		s := ParseStreams(name, protocol, data)
		g.Streams, g.Findings = append(g.Streams, s.All...), append(g.Findings, s.Findings...)
	}
	read(model.TCP, g.Flags.TCPServices)
	read(model.UDP, g.Flags.UDPServices)
}

// readStreamSettings reads the keys of the controller's ConfigMap for all streams.
func (r *reader) readStreamSettings() model.StreamSettings {
	s := model.StreamSettings{
		IdleTimeout:  r.getDuration("proxy-stream-timeout", 10*time.Minute),
		Responses:    r.getInt("proxy-stream-responses", math.MaxInt32, 1),
		MaxAttempts:  r.getInt("proxy-stream-next-upstream-tries", math.MaxInt32, 3),
		RetryTimeout: r.getDuration("proxy-stream-next-upstream-timeout", 10*time.Minute),
	}
	if !r.getBoolOr("proxy-stream-next-upstream", true) {
		s.MaxAttempts = 1
	}
	return s
}

// getDuration reads a time such as "1h30m".
func (r *reader) getDuration(name string, otherwise time.Duration) time.Duration {
	if r.getString(name) == "" {
		return otherwise
	}
	d, _, ok := parseTimeSpan(r.getString(name))
	if !ok {
		r.reportProblem(name, `write a time like "600s" or "1h"`)
		return otherwise
	}
	return d
}
