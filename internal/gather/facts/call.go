package facts

import (
	"fmt"
	"strings"

	"minato/internal/model"
)

// Caller is a workload together with the addresses that it is configured to connect to.
type Caller struct {
	Pod   model.Pod // represents all pods of the workload
	Calls []Call
}

// Call is an address that a workload is configured to connect to. It has no user information, path or query.
type Call struct {
	Scheme string // may be empty
	Host   string
	Port   uint16 // 0 if it is not known
	// Guessed is true if the text merely looks like an address. Such a call counts only if it names something in the
	// cluster.
	Guessed bool
	// HostSetting is where the host is configured. PortSetting differs from it if the port is configured separately.
	HostSetting, PortSetting Setting
}

// Setting is a place in the configuration of a pod.
type Setting struct {
	Name      string // the name of the variable, file or flag
	ConfigMap string // empty if the setting is in the pod spec
	Field     string // the path in the pod or ConfigMap, such as "spec.containers[0].env[1].value"
	Line      int    // within the value, counted from 0
}

// Address returns the host, with the port if that is known.
func (c Call) Address() string {
	if c.Port == 0 {
		return c.Host
	}
	if strings.Contains(c.Host, ":") {
		return fmt.Sprintf("[%s]:%d", c.Host, c.Port)
	}
	return fmt.Sprintf("%s:%d", c.Host, c.Port)
}

func (c Call) String() string {
	if c.Scheme == "" {
		return c.Address()
	}
	return c.Scheme + "://" + c.Address()
}

// DefaultPort returns the default port of a URL scheme, or 0 if the scheme is unknown.
func DefaultPort(scheme string) uint16 {
	return schemePorts[scheme]
}

var schemePorts = map[string]uint16{"http": 80, "ws": 80, "https": 443, "wss": 443, "grpc": 443, "redis": 6379,
	"rediss": 6379, "postgres": 5432, "postgresql": 5432, "mysql": 3306, "mariadb": 3306, "mongodb": 27017, "amqp": 5672,
	"amqps": 5671, "mqtt": 1883, "mqtts": 8883, "nats": 4222, "ldap": 389, "ldaps": 636}
