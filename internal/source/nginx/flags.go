package nginx

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"minato/internal/model"
)

// booleanFlags are the flags of ingress-nginx and of its logging that need no value.
const booleanFlags = "watch-ingress-without-class ingress-class-by-name profiling update-status update-status-on-shutdown " +
	"report-node-internal-ip-address version enable-ssl-passthrough disable-leader-election disable-svc-external-name " +
	"enable-annotation-validation enable-ssl-chain-completion enable-metrics metrics-per-host " +
	"metrics-per-undefined-host report-status-classes disable-catch-all disable-full-test deep-inspect " +
	"disable-sync-events enable-topology-aware-routing logtostderr alsologtostderr add_dir_header one_output " +
	"skip_headers skip_log_headers"

// processOnlyFlags only concern the process of ingress-nginx, or say what minato is told in another way.
const processOnlyFlags = "apiserver-host certificate-authority kubeconfig ingress-class ingress-class-by-name configmap " +
	"publish-service sync-period sync-rate-limit profiling profiler-port health-check-timeout " +
	"healthz-port healthz-host election-id election-ttl disable-leader-election update-status-on-shutdown " +
	"status-update-interval deep-inspect monitor-max-batch-size http-port https-port " +
	"ssl-passthrough-proxy-port default-server-port status-port stream-port internal-logger-address " +
	"validating-webhook validating-webhook-certificate validating-webhook-key disable-full-test shutdown-grace-period " +
	"post-shutdown-grace-period dynamic-configuration-retries disable-sync-events v vmodule logtostderr " +
	"alsologtostderr stderrthreshold add_dir_header one_output skip_headers skip_log_headers"

func containsWord(list, name string) bool { return slices.Contains(strings.Fields(list), name) }

// IsProcessOnlyFlag reports whether a flag, without its dashes, changes nothing for the requests that minato serves.
func IsProcessOnlyFlag(name string) bool { return containsWord(processOnlyFlags, name) }

// Flag is a flag of ingress-nginx, without its dashes.
type Flag struct{ Name, Value string }

// Flags are those of one process, in their order.
type Flags []Flag

// Value returns the value of a flag; empty if it is not given.
func (fs Flags) Value(name string) (value string) {
	for _, f := range fs {
		if f.Name == name {
			value = f.Value
		}
	}
	return value
}

// HasBool reports whether a switch is given with this value, in any spelling.
func (fs Flags) HasBool(name string, want bool) bool {
	on, err := strconv.ParseBool(fs.Value(name))
	return err == nil && on == want
}

// Port returns the port in a flag, which may also have an address.
func (fs Flags) Port(name string, fallback int32) int32 {
	value := fs.Value(name)
	if n, err := strconv.ParseUint(value[strings.LastIndex(value, ":")+1:], 10, 16); err == nil {
		return int32(n)
	}
	return fallback
}

// ParseFlags returns the flags among the arguments of a container. It skips other words, such as the program's name.
func ParseFlags(args []string) (all Flags) {
	for n := 0; n < len(args); n++ {
		if !strings.HasPrefix(args[n], "-") {
			continue
		}

		name, value, has := strings.Cut(strings.TrimLeft(args[n], "-"), "=")
		switch {
		case name == "":
			continue
		case has:
		case containsWord(booleanFlags, name):
			value = "true"
		case n+1 < len(args) && !strings.HasPrefix(args[n+1], "-"):
			n++
			value = args[n]
		}
		all = append(all, Flag{name, value})
	}
	return all
}

// readFlags reads the flags of ingress-nginx. One that limits which Ingresses are served is never ignored.
func (g *GlobalConfig) readFlags(args []string) {
	f := &g.Flags
	m := &g.Flags.Metrics
	objects := map[string]*model.ObjectName{
		"default-ssl-certificate": &f.DefaultCertificate,
		"default-backend-service": &f.DefaultBackend,
		"tcp-services-configmap":  &f.TCPServices,
		"udp-services-configmap":  &f.UDPServices,
		"publish-service":         &f.PublishService,
	}

	perHost, validates := true, true
	booleans := map[string]*bool{
		"enable-ssl-passthrough":       &f.SSLPassthrough,
		"disable-catch-all":            &f.NoCatchAll,
		"disable-svc-external-name":    &f.NoExternalNames,
		"watch-ingress-without-class":  &f.WatchWithoutClass,
		"enable-metrics":               &m.Enabled,
		"metrics-per-undefined-host":   &m.UndefinedHosts,
		"metrics-per-host":             &perHost,
		"report-status-classes":        &m.StatusClasses,
		"enable-annotation-validation": &validates,
	}

	buckets := map[string]*[]float64{
		"time-buckets":   &m.TimeBuckets,
		"length-buckets": &m.LengthBuckets,
		"size-buckets":   &m.SizeBuckets,
	}

	for _, flag := range ParseFlags(args) {
		var err error
		name, value := flag.Name, flag.Value
		switch {
		case objects[name] != nil:
			*objects[name], err = model.ParseObjectName(value)
		case booleans[name] != nil:
			*booleans[name], err = strconv.ParseBool(value)
		case buckets[name] != nil:
			*buckets[name], err = parseBuckets(value)
		case name == "exclude-socket-metrics":
			m.Excluded = append(m.Excluded, splitList(value)...)
		case name == "publish-status-address":
			f.PublishAddresses = splitList(value)
		case name == "health-check-path":
			f.HealthPath = value
		case name == "controller-class":
			f.ControllerClass = value
		case name == "watch-namespace":
			f.WatchNamespace = value
		case name == "annotations-prefix" && value != "":
			f.AnnotationsPrefix = value + "/"
		case name == "watch-namespace-selector" && value != "":
			g.FailClosed.All = append(g.FailClosed.All, "--"+name+" (minato does not read the labels of namespaces)")
		case IsProcessOnlyFlag(name), value == "", name == "update-status" && value == "true":
		case value == "false" && name != "update-status" && containsWord(booleanFlags, name):
		default:
			g.Findings.Add(model.SettingIgnored.Findingf("flag --%s of ingress-nginx has no effect", name))
		}

		if err != nil && flag.Name == "disable-catch-all" {
			g.FailClosed.All = append(g.FailClosed.All, "--"+flag.Name+" (write true or false)")
		} else if err != nil {
			g.Findings.Add(model.ValueInvalid.Findingf("flag --%s of ingress-nginx has no effect: %v", flag.Name, err))
		}
	}
	m.NoHosts, f.NoAnnotationValidation = !perHost, !validates
}

// parseBuckets reads the upper bounds of a histogram.
func parseBuckets(list string) (all []float64, err error) {
	for _, text := range splitList(list) {
		bound, err := strconv.ParseFloat(text, 64)
		if err != nil || math.IsNaN(bound) || (len(all) > 0 && bound <= all[len(all)-1]) {
			return nil, fmt.Errorf("%q is not a list of growing numbers", list)
		}
		all = append(all, bound)
	}
	return all, nil
}
