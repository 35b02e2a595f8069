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

// ClassPlacement says at which address a class is served that was taken over.
type ClassPlacement uint8

// The placements.
const (
	AtSharedAddress    ClassPlacement = iota // that of the process, where it also serves other classes
	AtExclusiveAddress                       // that of the process, which serves no other class
	AtDedicatedAddress                       // that of the Service which ClassService names
)

// IsServedAt reports whether the class is served at the own address of a class, or at the shared one if that is empty.
func (c *ProxyConfig) IsServedAt(class string) bool {
	return c.Class == class || (class == "" && c.Placement != AtDedicatedAddress)
}

// ClientTimeouts has the settings of a class for the connections of clients. A zero time stands for the proxy's
// default.
type ClientTimeouts struct {
	Idle         time.Duration // between requests
	Header       time.Duration // for the whole head of a request
	Body         time.Duration // in which a client sends nothing of a body
	ProxyHeader  time.Duration // for the header of the PROXY protocol
	DisableHTTP2 bool
}

// The defaults of Connections, which are those of ingress-nginx.
const (
	DefaultIdleTimeout = 75 * time.Second
	DefaultReadTimeout = time.Minute // for Head and Body
)

// The ports at which the proxies of nodes listen for classes with their own addresses. As with Gateways, the socket of
// a connection says whose it is, and the Service in front is the only record of its ports.
const (
	FirstClassTargetPort = 23800
	LastClassTargetPort  = 23999
)

// IsClassTargetPort reports whether a port is one of those that are reserved for classes.
func IsClassTargetPort(port int) bool {
	return FirstClassTargetPort <= port && port <= LastClassTargetPort
}

var (
	validClassSuffix  = regexp.MustCompile(`^[a-z0-9-]{0,47}[a-z0-9]$`)
	invalidLabelChars = regexp.MustCompile(`[^a-z0-9-]`)
)

// ClassService returns the Service in front of a class with its own address, and IngressService for the empty class.
// A class that does not fit into the name of a Service gets a checksum.
func ClassService(class string) ServiceName {
	if class == "" {
		return IngressService
	}
	if !validClassSuffix.MatchString(class) {
		class = fmt.Sprintf("%.39s-%08x", invalidLabelChars.ReplaceAllString(class, "-"), crc32.ChecksumIEEE([]byte(class)))
	}
	return ServiceName{Namespace: IngressService.Namespace, Name: IngressService.Name + "-" + class}
}

func isClassService(n ServiceName) bool {
	return n.Namespace == IngressService.Namespace && strings.HasPrefix(n.Name, IngressService.Name+"-")
}

// IsDedicatedProxyService reports whether the Service is the address of a Gateway or of a further class.
func (s *Service) IsDedicatedProxyService() bool { return s.GatewayUID != "" || isClassService(s.Name) }

// ClassServices iterates over the Services with a name like those of ClassService, also of classes that are no longer
// taken over.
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

// ClassTargetPort returns the target port that the Service of a class has for port 80 or 443. It is 0 if there is none
// in the reserved range, or if another port has it too: that would lead the clients of one class to another.
func (s *Snapshot) ClassTargetPort(class string, port uint16) (target uint16) {
	own := ClassService(class)
	uses := map[uint16]int{}
	for svc := range s.ClassServices() {
		for _, p := range svc.Ports {
			if number, _ := strconv.Atoi(p.TargetPort); p.Protocol == TCP && IsClassTargetPort(number) {
				uses[uint16(number)]++
				if svc.Name == own && p.Port == port {
					target = uint16(number)
				}
			}
		}
	}

	if uses[target] != 1 {
		return 0
	}
	return target
}

// ClassOfService returns the class whose own address a Service is; empty if there is none.
func (s *Snapshot) ClassOfService(n ServiceName) string {
	for _, c := range s.TakenOverConfigs {
		if c.Placement == AtDedicatedAddress && ClassService(c.Class) == n {
			return c.Class
		}
	}
	return ""
}
