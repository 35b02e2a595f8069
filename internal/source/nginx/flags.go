package nginx

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"minato/internal/model"
)

// booleanFlags lists the flags of ingress-nginx and klog that need no value.
const booleanFlags = "" +
	"watch-ingress-without-class ingress-class-by-name profiling update-status update-status-on-shutdown " +
	"report-node-internal-ip-address version enable-ssl-passthrough disable-leader-election disable-svc-external-name " +
	"enable-annotation-validation enable-ssl-chain-completion enable-metrics metrics-per-host " +
	"metrics-per-undefined-host report-status-classes disable-catch-all disable-full-test deep-inspect " +
	"disable-sync-events enable-topology-aware-routing logtostderr alsologtostderr add_dir_header one_output " +
	"skip_headers skip_log_headers"

// processOnlyFlags lists the flags that concern only the ingress-nginx process, or that minato configures differently.
const processOnlyFlags = "" +
	"apiserver-host certificate-authority kubeconfig ingress-class ingress-class-by-name configmap " +
	"publish-service sync-period sync-rate-limit profiling profiler-port health-check-timeout " +
	"healthz-port healthz-host election-id election-ttl disable-leader-election update-status-on-shutdown " +
	"status-update-interval deep-inspect monitor-max-batch-size http-port https-port " +
	"ssl-passthrough-proxy-port default-server-port status-port stream-port internal-logger-address " +
	"validating-webhook validating-webhook-certificate validating-webhook-key disable-full-test shutdown-grace-period " +
	"post-shutdown-grace-period dynamic-configuration-retries disable-sync-events v vmodule logtostderr " +
	"alsologtostderr stderrthreshold add_dir_header one_output skip_headers skip_log_headers"

// containsWord reports whether a space-separated list contains word.
func containsWord(list, word string) bool {
	return slices.Contains(strings.Fields(list), word)
}

// IsProcessOnlyFlag reports whether a flag, given without dashes, has no effect on the requests that minato serves.
func IsProcessOnlyFlag(name string) bool {
	return containsWord(processOnlyFlags, name)
}

// Flag is a command-line flag of ingress-nginx. Its Name has no leading dashes.
type Flag struct{ Name, Value string }

// Flags lists the flags of one process in command-line order.
type Flags []Flag

// Value returns the last value of a flag, or "" if the flag is not set.
func (fs Flags) Value(name string) (value string) {
	for _, f := range fs {
		if f.Name == name {
			value = f.Value
		}
	}
	return value
}

// HasBool reports whether a boolean flag is explicitly set to want, in any spelling.
func (fs Flags) HasBool(name string, want bool) bool {
	value, err := strconv.ParseBool(fs.Value(name))
	return err == nil && value == want
}

// Port returns the port from a flag of the form PORT or HOST:PORT, or fallback if the flag has no valid port.
func (fs Flags) Port(name string, fallback int32) int32 {
	value := fs.Value(name)
	portText := value[strings.LastIndex(value, ":")+1:]
	if port, err := strconv.ParseUint(portText, 10, 16); err == nil {
		return int32(port)
	}
	return fallback
}

// ParseFlags returns the flags among the arguments of a container. It skips other words, such as the binary's name.
func ParseFlags(args []string) (flags Flags) {
	for i := 0; i < len(args); i++ {
		if !strings.HasPrefix(args[i], "-") {
			continue
		}

		name, value, hasValue := strings.Cut(strings.TrimLeft(args[i], "-"), "=")
		switch {
		case name == "":
			continue
		case hasValue: // --name=value
		case containsWord(booleanFlags, name):
			value = "true"
		case i+1 < len(args) && !strings.HasPrefix(args[i+1], "-"): // --name value
			i++
			value = args[i]
		}
		flags = append(flags, Flag{Name: name, Value: value})
	}
	return flags
}

// readFlags reads the flags of ingress-nginx. A flag that limits which Ingresses are served is never ignored: if minato
// cannot apply it, the class fails closed.
func (g *GlobalConfig) readFlags(args []string) {
	flags := &g.Flags
	metrics := &g.Flags.Metrics
	metricsPerHost := true
	validateAnnotations := true

	objectNames := map[string]*model.ObjectName{
		"default-ssl-certificate": &flags.DefaultCertificate,
		"default-backend-service": &flags.DefaultBackend,
		"tcp-services-configmap":  &flags.TCPServices,
		"udp-services-configmap":  &flags.UDPServices,
		"publish-service":         &flags.PublishService,
	}
	booleans := map[string]*bool{
		"enable-ssl-passthrough":       &flags.SSLPassthrough,
		"disable-catch-all":            &flags.NoCatchAll,
		"disable-svc-external-name":    &flags.NoExternalNames,
		"watch-ingress-without-class":  &flags.WatchWithoutClass,
		"enable-metrics":               &metrics.Enabled,
		"metrics-per-undefined-host":   &metrics.IncludeUndefinedHosts,
		"metrics-per-host":             &metricsPerHost,
		"report-status-classes":        &metrics.GroupByStatusClass,
		"enable-annotation-validation": &validateAnnotations,
	}
	buckets := map[string]*[]float64{
		"time-buckets":   &metrics.TimeBuckets,
		"length-buckets": &metrics.LengthBuckets,
		"size-buckets":   &metrics.SizeBuckets,
	}

	for _, flag := range ParseFlags(args) {
		name, value := flag.Name, flag.Value
		var err error
		switch {
		case objectNames[name] != nil:
			*objectNames[name], err = model.ParseObjectName(value)
		case booleans[name] != nil:
			*booleans[name], err = strconv.ParseBool(value)
		case buckets[name] != nil:
			*buckets[name], err = parseBuckets(value)
		case name == "exclude-socket-metrics":
			metrics.ExcludedMetrics = append(metrics.ExcludedMetrics, splitList(value)...)
		case name == "publish-status-address":
			flags.PublishAddresses = splitList(value)
		case name == "health-check-path":
			flags.HealthPath = value
		case name == "controller-class":
			flags.ControllerClass = value
		case name == "watch-namespace":
			flags.WatchNamespace = value
		case name == "annotations-prefix" && value != "":
			flags.AnnotationsPrefix = value + "/"
		case name == "watch-namespace-selector" && value != "":
			g.FailClosed.All = append(g.FailClosed.All, "--"+name+" (minato does not read the labels of namespaces)")
		case !isSafeToIgnore(flag):
			g.Findings.Add(model.SettingIgnored.Findingf("flag --%s of ingress-nginx has no effect", name))
		}

		// An invalid flag value normally just gets a finding. But disable-catch-all limits which Ingresses are served, so an
		// invalid value makes the class fail closed.
		if err != nil && name == "disable-catch-all" {
			g.FailClosed.All = append(g.FailClosed.All, "--"+name+" (write true or false)")
		} else if err != nil {
			g.Findings.Add(model.ValueInvalid.Findingf("flag --%s of ingress-nginx has no effect: %v", name, err))
		}
	}

	metrics.OmitHostLabel = !metricsPerHost
	flags.NoAnnotationValidation = !validateAnnotations
}

// isSafeToIgnore reports whether a flag that minato does not implement can be ignored without a finding.
func isSafeToIgnore(flag Flag) bool {
	switch {
	case IsProcessOnlyFlag(flag.Name), flag.Value == "":
		return true
	case flag.Name == "update-status": // enabled by default
		return flag.Value == "true"
	}
	return flag.Value == "false" && containsWord(booleanFlags, flag.Name)
}

// parseBuckets parses the upper bounds of a histogram, which must be in increasing order.
func parseBuckets(list string) ([]float64, error) {
	var bounds []float64
	for _, text := range splitList(list) {
		bound, err := strconv.ParseFloat(text, 64)
		outOfOrder := len(bounds) > 0 && bound <= bounds[len(bounds)-1]
		if err != nil || math.IsNaN(bound) || outOfOrder {
			return nil, fmt.Errorf("%q is not a list of growing numbers", list)
		}
		bounds = append(bounds, bound)
	}
	return bounds, nil
}
