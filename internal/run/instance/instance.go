// Package instance describes one cluster that `minato up` starts: its configuration, and all names and paths that
// derive from its name.
//
// Two instances with different names share nothing: state folder, run folder, lock, control socket, network namespaces,
// cgroups, links and tables all have their own names.
//
// The package starts nothing and creates no network. It reads and writes only the files of the instance itself.
package instance

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/route"
	"minato/internal/sys/atomicfile"
	"minato/internal/sys/lockfile"
)

// DefaultName is the name of the instance if the user gives none.
const DefaultName = "minato"

// Instance holds the name and the folders of one instance. Creating the value does not create the folders.
type Instance struct {
	Name     string
	StateDir string // survives a reboot; mode 0700
	RunDir   string // sockets and pid files; deleted by a reboot
}

var validName = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?$`)

// runDir holds the run folders of all instances.
const runDir = "/run/minato"

// ListNames lists the instances that have run since the machine was booted, sorted.
func ListNames() (names []string) {
	entries, err := os.ReadDir(runDir)
	if err != nil {
		return nil // no instance has run yet
	}
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}

// New returns the instance with the given name. If stateDir is empty, it uses the folder of the last start, or else the
// default folder.
func New(name, stateDir string) (Instance, error) {
	if !validName.MatchString(name) {
		return Instance{}, fmt.Errorf("invalid --name %q; use at most 32 lower-case letters, digits and dashes", name)
	}

	i := Instance{Name: name, RunDir: filepath.Join(runDir, name)}
	switch known, err := os.ReadFile(i.runPath(stateDirFile)); {
	case stateDir != "":
		abs, err := filepath.Abs(stateDir)
		if err != nil {
			return Instance{}, fmt.Errorf("find --state-dir: %w", err)
		}
		i.StateDir = i.preferLastPath(abs)
	case err == nil:
		i.StateDir = string(known)
	default:
		i.StateDir = filepath.Join("/var/lib/minato", name)
	}
	return i, nil
}

// Names of the instance's own files.
const (
	stateDirFile   = "state-dir"            // in the run folder: the path of the state folder
	lockFile       = "lock"                 // in the run folder
	configFile     = "instance.json"        // in the state folder
	conditionsFile = "node-conditions.json" // in the state folder
	markerFile     = ".minato"              // marks the state folder, so that delete never removes one of another program
)

func (i Instance) statePath(file string) string { return filepath.Join(i.StateDir, file) }
func (i Instance) runPath(file string) string   { return filepath.Join(i.RunDir, file) }

// ControlSocket is the unix socket at which the running instance serves HTTP.
func (i Instance) ControlSocket() string { return i.runPath("control.sock") }

// KubeconfigPath is the instance's own copy. --kubeconfig sets the path of a second one.
func (i Instance) KubeconfigPath() string { return i.statePath("kubeconfig") }

// LogFile is the log of an instance that runs in the background.
func (i Instance) LogFile() string { return i.statePath("minato.log") }

// ContainerdDir and ContainerdRunDir hold the data and the sockets of the instance's own containerd.
func (i Instance) ContainerdDir() string    { return i.statePath("containerd") }
func (i Instance) ContainerdRunDir() string { return i.runPath("containerd") }

// UpgradeBackupPath is the backup from before the first start with a minor version of Kubernetes.
func (i Instance) UpgradeBackupPath(minor string) string {
	return i.statePath("before-" + minor + ".backup")
}

// ImagesDir holds loaded images.
func (i Instance) ImagesDir() string { return i.statePath("images") }

// VolumesDir holds the data of persistent volumes.
func (i Instance) VolumesDir() string { return i.statePath("volumes") }

// NodeDir holds the state of one node. DNSNamesFile holds the names that the node's DNS last served.
func (i Instance) NodeDir(node string) string      { return filepath.Join(i.StateDir, "nodes", node) }
func (i Instance) DNSNamesFile(node string) string { return filepath.Join(i.NodeDir(node), "names") }

// CgroupRoot is the parent of all pods' cgroups, as a path below every hierarchy's mount point.
func (i Instance) CgroupRoot() string { return "/minato-" + i.Name }

// KubeContext is the name of the context in a kubeconfig.
func (i Instance) KubeContext() string {
	if i.Name == DefaultName {
		return DefaultName
	}
	return "minato-" + i.Name
}

// MakeDirs creates the state and run folders, and records the path of the state folder in the run folder. It refuses a
// state folder that contains files of other programs, and a second one for an instance that runs.
func (i Instance) MakeDirs() error {
	if err := i.CheckStateDir(nil); err != nil {
		return err
	}
	if err := os.MkdirAll(i.StateDir, 0o700); err != nil {
		return fmt.Errorf("make the state folder: %w", err)
	}

	if _, err := os.Stat(i.statePath(markerFile)); errors.Is(err, fs.ErrNotExist) {
		entries, err := os.ReadDir(i.StateDir)
		if err != nil {
			return fmt.Errorf("look into the state folder: %w", err)
		}
		if len(entries) > 0 {
			return fmt.Errorf("%s contains %s, which is not minato's; choose another --state-dir", i.StateDir, entries[0].Name())
		}
		// Only the name of the marker matters. After a power cut, it must be there if any other file is.
		err = os.WriteFile(i.statePath(markerFile), []byte(i.Name+"\n"), 0o600)
		if err := errors.Join(err, atomicfile.SyncDir(i.StateDir)); err != nil {
			return fmt.Errorf("mark the state folder: %w", err)
		}
	}

	if err := os.MkdirAll(i.RunDir, 0o755); err != nil {
		return fmt.Errorf("make the run folder: %w", err)
	}
	if err := os.WriteFile(i.runPath(stateDirFile), []byte(i.StateDir), 0o644); err != nil {
		return fmt.Errorf("remember the state folder: %w", err)
	}
	return nil
}

// CheckStateDir fails if the instance's process or its pods run with another state folder. podsRun may be nil.
func (i Instance) CheckStateDir(podsRun func(name string) bool) error {
	path, same := i.lastStateDir(i.StateDir)
	if path == "" || same || (!i.isLocked() && (podsRun == nil || !podsRun(i.Name))) {
		return nil
	}
	return fmt.Errorf("instance %s is %w, with its state in %s; give that --state-dir, or another --name", i.Name,
		ErrAlreadyRunning, path)
}

// preferLastPath returns the path of the last start if dir is the same folder, because containerd is found by that path.
func (i Instance) preferLastPath(dir string) string {
	if path, same := i.lastStateDir(dir); same {
		return path
	}
	return dir
}

// lastStateDir returns the state folder of the last start, unless it is gone, and whether dir is that folder.
func (i Instance) lastStateDir(dir string) (path string, same bool) {
	record, _ := os.ReadFile(i.runPath(stateDirFile))
	last, err := os.Stat(string(record))
	if err != nil {
		return "", false
	}
	info, _ := os.Stat(dir)
	return string(record), os.SameFile(last, info)
}

func (i Instance) isLocked() bool {
	lock, err := lockfile.LockExisting(i.runPath(lockFile))
	lock.Close()
	return errors.Is(err, lockfile.ErrLocked)
}

// CNISocket receives the requests of the CNI plugin. Only root may use it, because a request names a namespace path
// that the instance enters as root.
func (i Instance) CNISocket() string { return i.runPath("cni.sock") }

// HandoverSocket passes the sockets of the running process to its replacement. Only root may use it.
func (i Instance) HandoverSocket() string { return i.runPath("handover.sock") }

// RemoveStateDir deletes the state folder, or all of it but the paths to keep. It refuses a folder without minato's
// marker.
func (i Instance) RemoveStateDir(keep ...string) error {
	switch _, err := os.Stat(i.statePath(markerFile)); {
	case err == nil:
	case !errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("look into the state folder: %w", err)
	default:
		if _, err := os.Stat(i.StateDir); errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return fmt.Errorf("%s is not marked as minato's; remove it yourself if nobody needs it", i.StateDir)
	}

	// The marker goes last, so that a removal can be repeated, and the folder stays locked.
	err := removeExcept(i.StateDir, append(keep, i.statePath(markerFile)))
	if err == nil && len(keep) == 0 {
		err = os.RemoveAll(i.StateDir)
	}
	if err != nil {
		return fmt.Errorf("remove the state: %w", err)
	}
	return nil
}

func removeExcept(path string, keep []string) error {
	if slices.Contains(keep, path) {
		return nil
	}
	if !slices.ContainsFunc(keep, func(k string) bool { return strings.HasPrefix(k, path+string(filepath.Separator)) }) {
		return os.RemoveAll(path)
	}
	entries, err := os.ReadDir(path)
	for _, e := range entries {
		err = errors.Join(err, removeExcept(filepath.Join(path, e.Name()), keep))
	}
	return err
}

// Node is the configuration of one node.
type Node struct {
	Name  string       `json:"name"`
	Addrs []netip.Addr `json:"addrs"` // after Complete: one of each family, in the order of Config.Families
	// PodRangeIndex says which part of the pod range the node has, from 1 on; 0 means its place in Config.Nodes.
	PodRangeIndex int `json:"podRange,omitempty"`
	// The other fields are for a Host node. The state of an older program lacks them.
	Interfaces    []string       `json:"links,omitempty"`  // that have Addrs; empty for one that the node should leave
	ExplicitAddrs []netip.Addr   `json:"chosen,omitempty"` // those of Addrs that the user has given with --node
	PreviousAddrs []netip.Prefix `json:"former,omitempty"` // addresses that the node has left, the newest first
}

// Config is the configuration of an instance. Complete fills in the settings that the user has left out.
type Config struct {
	Version    int      `json:"version"` // of the state, see StateVersion; set by Save
	Nodes      []Node   `json:"nodes"`
	HostIsNode bool     `json:"host,omitempty"` // this machine itself is the only node, on its own network
	Families   []Family `json:"families"`       // Services that do not ask for a family get the first one
	// KubernetesVersion is the minor version of the last start, such as 1.37. Releases with 1.36 leave it out.
	KubernetesVersion string `json:"kubernetes,omitempty"`
	// NodesChanged says that `minato node add` or `remove` has chosen the nodes, and no longer a flag of `minato up`.
	NodesChanged bool `json:"nodesChanged,omitempty"`
	// LoadBalancerRanges holds the addresses for LoadBalancer Services while no ConfigMap defines pools. If it is empty,
	// Family.LoadBalancerRange applies. With Host there is no such default, because any address could belong to another
	// machine.
	LoadBalancerRanges []model.AddrRange `json:"loadBalancer,omitempty"`
	ClusterDomain      string            `json:"clusterDomain"`
	APIPort            uint16            `json:"apiPort"`
	UpstreamDNS        []netip.AddrPort  `json:"upstreamDNS,omitempty"` // empty: the host's resolv.conf
	// NodePortAddresses are the ranges of node addresses that answer NodePorts; empty: all of them.
	NodePortAddresses []netip.Prefix `json:"nodePortAddresses,omitempty"`
	RefuseExternalIPs bool           `json:"refuseExternalIPs,omitempty"`
	NoGatewayAPI      bool           `json:"noGatewayAPI,omitempty"` // leave out its CRDs and the class
	model.IngressPolicy
	Ingress      route.Settings `json:"ingress,omitzero"`
	LANAccess    bool           `json:"lanAccess,omitempty"`    // other machines may connect to the cluster
	RegistryPort uint16         `json:"registryPort,omitempty"` // of the image registry on loopback; 0: there is none
	Kubeconfig   string         `json:"kubeconfig,omitempty"`   // path of a second kubeconfig
	// CertificateLifetime is how long new certificates last; zero means two years.
	CertificateLifetime time.Duration `json:"certificateLifetime,omitempty"`
	// EventTTL is how long Events are kept; zero means an hour.
	EventTTL time.Duration `json:"eventTTL,omitempty"`
	// RegistryHostsDir is the absolute path of a folder like containerd's certs.d, or empty.
	RegistryHostsDir string `json:"registryHosts,omitempty"`
	// ShutdownGracePeriod limits the grace of pods when the machine shuts down; zero means DefaultShutdownGracePeriod.
	ShutdownGracePeriod time.Duration `json:"shutdownGrace,omitempty"`
	// Publish serves the API, HTTP and HTTPS at this machine's own addresses, where a container's published ports end.
	Publish bool `json:"publish,omitempty"`
	// LANZone is the DNS zone in which other machines find Ingresses, Gateways and load balancers; empty for none.
	LANZone string `json:"lanZone,omitempty"`
	// NetworkPolicy is empty until the first start has seen whether the cluster has policies; see netpol.InitialMode.
	NetworkPolicy netpol.Mode `json:"networkPolicy,omitempty"`
	// KeepDeadConnections leaves the connections to pods on a dead node open.
	KeepDeadConnections bool `json:"keepDeadConnections,omitempty"`
}

// StateVersion is the newest version of the state folder's format. It increases whenever older programs can no longer
// read it. Version 2 has Node.PodRangeIndex.
const StateVersion = 2

// ErrStateTooNew means that a newer version of the program has written the state.
var ErrStateTooNew = errors.New("the state is newer than this program")

// LoadConfig reads the saved configuration of the instance. ok is false if there is none.
func (i Instance) LoadConfig() (c Config, ok bool, err error) {
	b, err := os.ReadFile(i.statePath(configFile))
	if errors.Is(err, fs.ErrNotExist) {
		return Config{}, false, nil
	}
	if errors.Is(err, fs.ErrPermission) {
		return Config{}, false, fmt.Errorf("read the instance's configuration: %w; run the command as root", err)
	}
	if err != nil {
		return Config{}, false, fmt.Errorf("read the instance's configuration: %w", err)
	}

	if err := json.Unmarshal(b, &c); err != nil {
		return Config{}, false,
			fmt.Errorf("the instance's configuration %s is damaged; delete the instance with `minato delete --name %s`: %w",
				i.statePath(configFile), i.Name, err)
	}

	if c.Version > StateVersion {
		return Config{}, false, fmt.Errorf("%w: %s has version %d, and this program knows up to %d; use a newer minato",
			ErrStateTooNew, i.StateDir, c.Version, StateVersion)
	}
	if len(c.Families) == 0 {
		return Config{}, false,
			fmt.Errorf("the instance is of an old minato without IP families; delete it with `minato delete --name %s`", i.Name)
	}
	return c, true, nil
}

// SaveConfig writes the configuration atomically.
func (i Instance) SaveConfig(c Config) error {
	c.Version = c.MinStateVersion()
	return writeJSON(i.statePath(configFile), c)
}

// LoadNodeConditions reads the conditions that SaveNodeConditions last wrote; nil if there are none.
func (i Instance) LoadNodeConditions() (conditions map[string]string, err error) {
	b, err := os.ReadFile(i.statePath(conditionsFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the conditions of the nodes: %w", err)
	}
	if err := json.Unmarshal(b, &conditions); err != nil {
		return nil, fmt.Errorf("%s is damaged; remove it, and all nodes start as healthy: %w", i.statePath(conditionsFile), err)
	}
	return conditions, nil
}

// SaveNodeConditions saves the conditions of the nodes, such as "stopped", by name for the next start.
func (i Instance) SaveNodeConditions(conditions map[string]string) error {
	return writeJSON(i.statePath(conditionsFile), conditions)
}

// keyLen is the length of a key for HMAC-SHA256.
const keyLen = 32

// HeartbeatKey returns the key with which agents sign their heartbeats. All agents of an instance get it from here when
// they start.
func (i Instance) HeartbeatKey() ([]byte, error) { return i.loadOrCreateKey("heartbeat") }

// MirrorKey returns the key that containerd shows to the mirror of loaded images, which any local user can connect to.
func (i Instance) MirrorKey() ([]byte, error) { return i.loadOrCreateKey("mirror") }

// loadOrCreateKey returns the key for a purpose from the instance's state. If the key is missing or damaged, key makes a new one.
func (i Instance) loadOrCreateKey(purpose string) ([]byte, error) {
	file := i.statePath(purpose + ".key")
	key, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the %s key: %w", purpose, err)
	}
	if len(key) == keyLen {
		return key, nil
	}
	key = make([]byte, keyLen)
	rand.Read(key) // never fails
	return key, atomicfile.Write(file, key)
}

// writeJSON writes v as JSON, atomically.
func writeJSON(file string, v any) error {
	b, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return fmt.Errorf("encode %s: %w", filepath.Base(file), err)
	}
	return atomicfile.Write(file, b)
}
