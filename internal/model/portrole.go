package model

import (
	"regexp"
	"slices"
)

// IsHealthPort reports whether a port number is known to serve only health checks and metrics.
func IsHealthPort(port uint16) bool {
	return slices.Contains([]uint16{8081, 8181, 9090, 9091, 9440, 10254, 15020, 15021}, port)
}

// IsCommonWebPort reports whether a port is a frequent application default, which people copy from one manifest to the
// next.
func IsCommonWebPort(port uint16) bool {
	return slices.Contains([]uint16{80, 3000, 5000, 8000, 8080}, port)
}

var monitoringNamePattern = regexp.MustCompile(`metric|prom($|-|etheus)|exporter|telemetry$|monitoring|health|pprof|debug`)

// IsMonitoringName reports whether the name of a port or a Service says that it is for metrics, health checks or
// debugging, and not for the application's clients.
func IsMonitoringName(name string) bool { return monitoringNamePattern.MatchString(name) }
