package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/statuswriter/agentsecret"
	"minato/internal/sys/atomicfile"
)

// memory is what an agent keeps on disk, so that the next one can start while the API cannot be reached.
type memory struct {
	Servers  []string       `json:"apiServers"` // the endpoints of the Service default/kubernetes
	Addrs    []netip.Addr   `json:"addresses"`  // of this node
	PodCIDRs []netip.Prefix `json:"podCIDRs"`   // the same
}

func (a *agent) memoryFile() string { return filepath.Join(a.StateDir, "agent.json") }

// recall takes over the memory of the last agent, and says what is in force.
func (a *agent) recall() {
	var err error
	if a.memory, err = recall(a.memoryFile()); err != nil && !a.readOnly {
		a.Log.Warn("cannot read what the last agent knew; waiting for the API", "error", err)
	}
	if a.readOnly && a.restarted { // the file may have the old addresses
		a.memory.Addrs, a.memory.PodCIDRs = nil, nil
	}
	if len(a.memory.Servers) > 0 {
		a.Log.Info("remembered from the last agent", "api-server", strings.Join(a.memory.Servers, ","),
			"file", a.memoryFile())
	}

	for _, server := range a.APIServers {
		if _, err := netip.ParseAddrPort(server); err != nil && !hostPort.MatchString(server) {
			a.Log.Warn("--api-server must be HOST:PORT; this server cannot be reached", "address", server)
		}
	}
	a.servers.SetKnown(slices.Concat(a.memory.Servers, a.APIServers))
}

var hostPort = regexp.MustCompile(`^[\w.-]+:\w+$`)

// recall reads the memory of the last agent. It is empty if there was none.
func recall(file string) (m memory, err error) {
	data, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return memory{}, nil
	}
	if err == nil {
		err = json.Unmarshal(data, &m)
	}
	if err != nil {
		return memory{}, fmt.Errorf("read %s: %w", file, err)
	}
	return m, nil
}

// remember keeps the memory up to date until ctx ends. It returns an error if this node has other addresses than self,
// because its parts must be started anew then.
func (a *agent) remember(ctx context.Context, self model.Node) error {
	changed, cancel := a.builder.Subscribe()
	defer cancel()

	for {
		if now := a.know(a.builder.Current()); !reflect.DeepEqual(now, a.memory) {
			a.memory = now
			a.servers.SetKnown(append(slices.Clone(now.Servers), a.APIServers...))
			if err := a.memory.write(a.memoryFile()); err != nil && !a.readOnly {
				a.Log.Warn("what the next agent needs is not on disk", "error", err)
			}

			if len(self.Addrs) > 0 && !slices.Equal(now.Addrs, self.Addrs) && !slices.Equal(usable(now.Addrs), self.Addrs) {
				err := fmt.Errorf("the addresses of node %s have changed from %v to %v",
					self.Name, self.Addrs, now.Addrs)
				if a.readOnly { // the next process would read the old addresses, and end too
					a.Log.Warn("restarting", "error", err)
					return restart{}
				}
				return err
			}
		}

		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
	}
}

// know takes from a snapshot what is worth remembering. What the snapshot lacks stays as it was.
func (a *agent) know(s *model.Snapshot) memory {
	now := a.memory
	if n := s.NodeByName(a.NodeName); n != nil && len(n.Addrs) > 0 {
		now.Addrs = n.Addrs
		now.PodCIDRs = n.PodCIDRs
	}
	if servers := agentsecret.APIServers(s); len(servers) > 0 {
		now.Servers = servers
	}
	return now
}

func (m memory) write(file string) error {
	data, err := json.Marshal(m)
	if err != nil {
		return fmt.Errorf("encode the memory: %w", err)
	}
	return atomicfile.Write(file, data)
}
