package main

import (
	"cmp"
	"errors"
	"flag"
	"os"
	"regexp"

	"minato/internal/agent"
)

var namespaceNamePattern = regexp.MustCompile(`^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$`)

// addNamespaceFlag defines --agent-namespace, the namespace in which the agents are installed.
func addNamespaceFlag(fs *flag.FlagSet, cfg *agent.Config) {
	cfg.AgentNamespace = cmp.Or(os.Getenv("POD_NAMESPACE"), "kube-system")
	fs.Func("agent-namespace", "`namespace` of the agents, with their Service minato-agent and their Lease "+
		"minato-nodes; default: $POD_NAMESPACE, or kube-system",
		func(name string) error {
			if !namespaceNamePattern.MatchString(name) {
				return errors.New("give the name of a namespace, such as minato-system")
			}
			cfg.AgentNamespace = name
			return nil
		})
}
