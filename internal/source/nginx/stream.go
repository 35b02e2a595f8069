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

// Streams holds the parsed entries of a tcp-services or udp-services ConfigMap.
type Streams struct {
	Items    []model.Stream // sorted by port
	Findings model.Findings // entries that were skipped, worded for the administrator
}

// ParseStreams parses the ConfigMap of --tcp-services-configmap or --udp-services-configmap. Its keys are ports, and
// its values have the form NAMESPACE/SERVICE:PORT[:PROXY[:PROXY]].
func ParseStreams(name model.ObjectName, protocol model.Protocol, data map[string]string) (streams Streams) {
	for _, key := range slices.Sorted(maps.Keys(data)) {
		stream, err := parseStream(protocol, key, data[key])
		nginxRejectsToo := err != nil
		if err == nil {
			err = checkStreamPort(stream, streams.Items)
		}
		if err != nil {
			finding := model.ValueInvalid.Findingf("key %.20s of ConfigMap %s has no effect: %v", key, name, err)
			streams.Findings = append(streams.Findings, finding.AlsoInReplacedIf(nginxRejectsToo))
			continue
		}
		streams.Items = append(streams.Items, stream)
	}

	slices.SortFunc(streams.Items, model.Stream.Compare)
	return streams
}

// checkStreamPort returns an error if the stream's port is reserved or already taken, or if there are too many streams.
// accepted lists the streams that have passed this check.
func checkStreamPort(stream model.Stream, accepted []model.Stream) error {
	switch {
	case stream.Protocol == model.TCP && isProxyPort(stream.Port):
		return errors.New("minato's proxies need this port themselves; choose another one")
	case slices.ContainsFunc(accepted, func(other model.Stream) bool { return other.Port == stream.Port }):
		return errors.New("another key names the same port")
	case len(accepted) == model.MaxStreams:
		return fmt.Errorf("minato serves %d ports at most; give the others a Service of type LoadBalancer", len(accepted))
	}
	return nil
}

// isProxyPort reports whether the ingress pods use a port for HTTP, HTTPS, metrics, health checks or Gateways.
func isProxyPort(port uint16) bool {
	return slices.Contains([]uint16{10080, 10443, model.MetricsPort, model.HealthPort}, port) ||
		model.IsGatewayTargetPort(int(port))
}

// ValidateStream returns an error if ingress-nginx skips an entry of a tcp-services or udp-services ConfigMap.
func ValidateStream(protocol model.Protocol, key, value string) error {
	_, err := parseStream(protocol, key, value)
	return err
}

func parseStream(protocol model.Protocol, key, value string) (model.Stream, error) {
	port, err := strconv.ParseUint(key, 10, 16)
	stream := model.Stream{Protocol: protocol, Port: uint16(port)}
	switch {
	case err != nil || port == 0:
		return stream, errors.New("it is not a port")
	case slices.Contains([]uint16{80, 442, 443, 8181, 10245, 10246, 10247, 10254}, stream.Port):
		return stream, errors.New("ingress-nginx reserves this port")
	}

	errMalformed := fmt.Errorf("%.100q is not NAMESPACE/SERVICE:PORT", value)
	parts := strings.Split(value, ":")
	stream.Service, err = model.ParseObjectName(parts[0])
	if err != nil || parts[0] == "" || len(parts) < 2 || parts[1] == "" {
		return stream, errMalformed
	}

	servicePort, err := strconv.Atoi(parts[1])
	switch {
	case err != nil: // the port is given by name
		stream.PortName = parts[1]
	case servicePort < 1 || servicePort > math.MaxUint16:
		return stream, errMalformed
	default:
		stream.ServicePort = uint16(servicePort)
	}

	// The first ":PROXY" expects a PROXY protocol header from clients, and the second sends one to the backends.
	if protocol == model.TCP {
		stream.AcceptProxyProtocol = len(parts) >= 3 && strings.EqualFold(parts[2], "PROXY")
		stream.SendProxyProtocol = len(parts) == 4 && strings.EqualFold(parts[3], "PROXY")
	}
	return stream, nil
}

// readStreams reads the tcp-services and udp-services ConfigMaps that the flags refer to, and the stream settings.
func (g *GlobalConfig) readStreams(keys *reader) {
	g.StreamSettings = keys.readStreamSettings()

	addStreams := func(protocol model.Protocol, name model.ObjectName) {
		data, _ := g.loadConfigMap(fmt.Sprintf("flag --%s-services-configmap", protocol), name)
		streams := ParseStreams(name, protocol, data)
		g.Streams = append(g.Streams, streams.Items...)
		g.Findings = append(g.Findings, streams.Findings...)
	}
	addStreams(model.TCP, g.Flags.TCPServices)
	addStreams(model.UDP, g.Flags.UDPServices)
}

// readStreamSettings reads the proxy-stream-* keys, which apply to all TCP and UDP streams.
func (r *reader) readStreamSettings() model.StreamSettings {
	settings := model.StreamSettings{
		IdleTimeout:          r.getDuration("proxy-stream-timeout", 10*time.Minute),
		ExpectedUDPResponses: r.getInt("proxy-stream-responses", math.MaxInt32, 1),
		MaxAttempts:          r.getInt("proxy-stream-next-upstream-tries", math.MaxInt32, 3),
		RetryTimeout:         r.getDuration("proxy-stream-next-upstream-timeout", 10*time.Minute),
	}
	if !r.getBoolOr("proxy-stream-next-upstream", true) {
		settings.MaxAttempts = 1
	}
	return settings
}

// getDuration returns a duration in nginx syntax, such as "1h30m", or fallback if it is not set or invalid.
func (r *reader) getDuration(name string, fallback time.Duration) time.Duration {
	value := r.getString(name)
	if value == "" {
		return fallback
	}

	duration, _, ok := parseNginxDuration(value)
	if !ok {
		r.reportProblem(name, `write a time like "600s" or "1h"`)
		return fallback
	}
	return duration
}
