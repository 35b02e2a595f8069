package model

import (
	"fmt"
	"hash/crc32"
	"iter"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// ClassPlacement says at which address minato serves an IngressClass.
type ClassPlacement uint8

// The addresses at which a class can be served.
const (
	AtSharedAddress    ClassPlacement = iota // the proxy's main address, shared with other classes
	AtExclusiveAddress                       // the proxy's main address, where no other class is served
	AtDedicatedAddress                       // a separate Service and IP, only for this class
)

// IsServedAt reports whether c's IngressClass is reachable at the address of the named class. An empty name means the
// proxy's main address.
func (c *ProxyConfig) IsServedAt(class string) bool {
	return c.Class == class || (class == "" && c.Placement != AtDedicatedAddress)
}

// ClientTimeouts holds the settings of an IngressClass for client connections. A zero duration selects the proxy's
// default.
type ClientTimeouts struct {
	Idle                time.Duration // maximum wait between two requests
	Header              time.Duration // time limit for reading all request headers
	Body                time.Duration // maximum pause while the client sends a request body
	ProxyProtocolHeader time.Duration // time limit for reading the PROXY protocol header
	DisableHTTP2        bool
}

// The defaults for ClientTimeouts. They match ingress-nginx.
const (
	DefaultIdleTimeout = 75 * time.Second
	DefaultReadTimeout = time.Minute // for Header and Body
)

// The ports on which node proxies listen for IngressClasses that have their own Service. Each class gets different
// ports, so the port tells the proxy which class a connection is for. The Service's targetPorts are the only record of
// the assignment.
const (
	FirstClassTargetPort = 23800
	LastClassTargetPort  = 23999
)

// IsClassTargetPort reports whether port is in the range reserved for classes with a dedicated address.
func IsClassTargetPort(port int) bool {
	return FirstClassTargetPort <= port && port <= LastClassTargetPort
}

var (
	validClassSuffix  = regexp.MustCompile(`^[a-z0-9-]{0,47}[a-z0-9]$`)
	invalidLabelChars = regexp.MustCompile(`[^a-z0-9-]`)
)

// ClassService returns the name of the Service for an IngressClass that has its own IP, or IngressService if class is
// empty. If class cannot be part of a Service name, it is sanitized and gets a checksum.
func ClassService(class string) ServiceName {
	if class == "" {
		return IngressService
	}

	suffix := class
	if !validClassSuffix.MatchString(class) {
		sanitized := invalidLabelChars.ReplaceAllString(class, "-")
		// Truncate to 39 characters, so that the whole name stays within the limit of 63.
		suffix = fmt.Sprintf("%.39s-%08x", sanitized, crc32.ChecksumIEEE([]byte(class)))
	}
	return ServiceName{Namespace: IngressService.Namespace, Name: IngressService.Name + "-" + suffix}
}

func isClassService(n ServiceName) bool {
	return n.Namespace == IngressService.Namespace && strings.HasPrefix(n.Name, IngressService.Name+"-")
}

// IsDedicatedProxyService reports whether the Service exposes a Gateway, or an IngressClass with a dedicated address.
func (s *Service) IsDedicatedProxyService() bool { return s.GatewayUID != "" || isClassService(s.Name) }

// ClassServices iterates over the Services named minato-ingress-CLASS, even if minato no longer serves that class.
func (s *Snapshot) ClassServices() iter.Seq[*Service] {
	first := ServiceName{Namespace: IngressService.Namespace, Name: IngressService.Name + "-"}
	return func(yield func(*Service) bool) {
		for n, svc := range s.services.From(first) {
			if !isClassService(n) || !yield(svc) {
				return
			}
		}
	}
}

// ClassTargetPort returns the targetPort for port 80 or 443 of a class's Service. It returns 0 if the targetPort is
// outside the reserved range. It also returns 0 if another port has the same targetPort, because the clients of one
// class would then reach another class.
func (s *Snapshot) ClassTargetPort(class string, port uint16) uint16 {
	serviceName := ClassService(class)

	// Find the port's targetPort, and count how often each targetPort is used across the Services of all classes.
	var target uint16
	useCounts := map[uint16]int{}
	for svc := range s.ClassServices() {
		for _, svcPort := range svc.Ports {
			targetPort, _ := strconv.Atoi(svcPort.TargetPort) // 0 for a named port
			if svcPort.Protocol != TCP || !IsClassTargetPort(targetPort) {
				continue
			}
			useCounts[uint16(targetPort)]++
			if svc.Name == serviceName && svcPort.Port == port {
				target = uint16(targetPort)
			}
		}
	}

	if useCounts[target] != 1 {
		return 0
	}
	return target
}

// ClassOfService returns the class that the named Service exposes at a dedicated address, or "" if there is none.
func (s *Snapshot) ClassOfService(n ServiceName) string {
	for _, c := range s.TakenOverConfigs {
		if c.Placement == AtDedicatedAddress && ClassService(c.Class) == n {
			return c.Class
		}
	}
	return ""
}
