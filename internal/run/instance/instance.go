// Package instance describes one cluster that `minato up` starts: its configuration, and all names and paths that
// derive from its name.
//
// Instances with different names share nothing: each has its own state and run directories, lock, control socket,
// network namespaces, cgroups, interfaces and nftables tables.
//
// The package starts no processes and creates no network. It only reads and writes the instance's own files.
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

// Instance holds the name and directories of one instance. MakeDirs creates the directories.
type Instance struct {
	Name     string
	StateDir string // survives a reboot; mode 0700
	RunDir   string // sockets and pid files; deleted by a reboot
}

var validName = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?$`)

// runDirParent is the parent of every instance's run directory.
const runDirParent = "/run/minato"

// ListNames lists the instances that have run since the machine was booted, sorted.
func ListNames() (names []string) {
	entries, err := os.ReadDir(runDirParent)
	if err != nil {
		return nil // no instance has run yet
	}
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}

// New returns the instance with the given name. If stateDir is empty, it uses the directory of the last start, or else
// the default directory.
func New(name, stateDir string) (Instance, error) {
	if !validName.MatchString(name) {
		return Instance{}, fmt.Errorf("invalid --name %q; use at most 32 lower-case letters, digits and dashes", name)
	}

	i := Instance{Name: name, RunDir: filepath.Join(runDirParent, name)}
	lastDir, err := os.ReadFile(i.runPath(stateDirRecordFile))
	switch {
	case stateDir != "":
		abs, err := filepath.Abs(stateDir)
		if err != nil {
			return Instance{}, fmt.Errorf("find --state-dir: %w", err)
		}
		i.StateDir = i.preferRecordedPath(abs)
	case err == nil:
		i.StateDir = string(lastDir)
	default:
		i.StateDir = DefaultStateDir(name)
	}
	return i, nil
}

// DefaultStateDir returns the state directory of an instance that was started without --state-dir.
func DefaultStateDir(name string) string { return filepath.Join("/var/lib/minato", name) }

const (
	stateDirRecordFile  = "state-dir"            // in RunDir; contains the path of StateDir
	logLevelFile        = "log-level"            // in RunDir
	lockFile            = "lock"                 // in RunDir
	configFile          = "instance.json"        // in StateDir
	nodeConditionsFile  = "node-conditions.json" // in StateDir
	ownershipMarkerFile = ".minato"              // in StateDir; `minato delete` refuses a directory without it
)

func (i Instance) statePath(file string) string { return filepath.Join(i.StateDir, file) }
func (i Instance) runPath(file string) string   { return filepath.Join(i.RunDir, file) }

// ControlSocket returns the path of the Unix socket on which the running instance serves HTTP.
func (i Instance) ControlSocket() string { return i.runPath("control.sock") }

// KubeconfigPath returns the path of the kubeconfig in the state directory.
func (i Instance) KubeconfigPath() string { return i.statePath("kubeconfig") }

// LogFile returns the path of the log that the instance writes when it runs in the background.
func (i Instance) LogFile() string { return i.statePath("minato.log") }

// ContainerdDir returns the data directory of the instance's containerd.
func (i Instance) ContainerdDir() string { return i.statePath("containerd") }

// ContainerdRunDir returns the socket directory of the instance's containerd.
func (i Instance) ContainerdRunDir() string { return i.runPath("containerd") }

// UpgradeBackupPath returns the path of the backup taken before upgrading to a Kubernetes minor version.
func (i Instance) UpgradeBackupPath(minor string) string {
	return i.statePath("before-" + minor + ".backup")
}

// ImagesDir returns the directory for loaded images.
func (i Instance) ImagesDir() string { return i.statePath("images") }

// VolumesDir returns the directory for the data of persistent volumes.
func (i Instance) VolumesDir() string { return i.statePath("volumes") }

// NodeDir returns the state directory of a node.
func (i Instance) NodeDir(node string) string { return filepath.Join(i.StateDir, "nodes", node) }

// DNSNamesFile returns the file in which a node's DNS server saves the names it last served.
func (i Instance) DNSNamesFile(node string) string { return filepath.Join(i.NodeDir(node), "names") }

// CgroupRoot returns the parent cgroup of all pods, relative to the mount point of each hierarchy.
func (i Instance) CgroupRoot() string { return "/minato-" + i.Name }

// KubeContext returns the name of the instance's kubeconfig context.
func (i Instance) KubeContext() string {
	if i.Name == DefaultName {
		return DefaultName
	}
	return "minato-" + i.Name
}

// MakeDirs creates the state and run directories. It fails if the state directory is not empty and not minato's, or if
// the instance is already running with another state directory.
func (i Instance) MakeDirs() error {
	if err := i.CheckStateDir(nil); err != nil {
		return err
	}
	if err := os.MkdirAll(i.StateDir, 0o700); err != nil {
		return fmt.Errorf("make the state folder: %w", err)
	}

	// A directory without minato's marker file may be used only if it is empty.
	if _, err := os.Stat(i.statePath(ownershipMarkerFile)); errors.Is(err, fs.ErrNotExist) {
		entries, err := os.ReadDir(i.StateDir)
		if err != nil {
			return fmt.Errorf("look into the state folder: %w", err)
		}
		if len(entries) > 0 {
			return fmt.Errorf("%s contains %s, which is not minato's; choose another --state-dir", i.StateDir, entries[0].Name())
		}

		// Sync the directory, so that a power loss cannot leave other files without the marker. Its content does not matter.
		err = os.WriteFile(i.statePath(ownershipMarkerFile), []byte(i.Name+"\n"), 0o600)
		if err := errors.Join(err, atomicfile.SyncDir(i.StateDir)); err != nil {
			return fmt.Errorf("mark the state folder: %w", err)
		}
	}

	if err := os.MkdirAll(i.RunDir, 0o755); err != nil {
		return fmt.Errorf("make the run folder: %w", err)
	}
	if err := os.WriteFile(i.runPath(stateDirRecordFile), []byte(i.StateDir), 0o644); err != nil {
		return fmt.Errorf("remember the state folder: %w", err)
	}
	return nil
}

// CheckStateDir fails if the instance's process or pods are running with a different state directory. If hasRunningPods
// is nil, only the process is checked.
func (i Instance) CheckStateDir(hasRunningPods func(name string) bool) error {
	path, same := i.recordedStateDir(i.StateDir)
	if path == "" || same {
		return nil
	}

	running := i.isLocked() || (hasRunningPods != nil && hasRunningPods(i.Name))
	if !running {
		return nil
	}
	return fmt.Errorf("instance %s is %w, with its state in %s; give that --state-dir, or another --name", i.Name,
		ErrAlreadyRunning, path)
}

// preferRecordedPath returns dir, or the path recorded at the last start if both lead to the same directory, as through
// a symlink. The exact path matters, because the running containerd is found by the path in its arguments.
func (i Instance) preferRecordedPath(dir string) string {
	if path, same := i.recordedStateDir(dir); same {
		return path
	}
	return dir
}

// recordedStateDir returns the state directory that MakeDirs recorded at the last start, or "" if it no longer exists.
// isSameDir reports whether dir leads to that directory.
func (i Instance) recordedStateDir(dir string) (path string, isSameDir bool) {
	record, _ := os.ReadFile(i.runPath(stateDirRecordFile))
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

// CNISocket returns the path of the socket for CNI plugin requests. Only root may use it, because the instance enters
// any network namespace that a request names.
func (i Instance) CNISocket() string { return i.runPath("cni.sock") }

// HandoverSocket returns the path of the socket over which the running process passes its listeners to a replacement.
// Only root may use it.
func (i Instance) HandoverSocket() string { return i.runPath("handover.sock") }

// RemoveStateDir deletes the state directory, except for the paths in keep. It refuses a directory without minato's
// marker file.
func (i Instance) RemoveStateDir(keep ...string) error {
	// Without the marker, the directory is either gone already or not minato's.
	if _, err := os.Stat(i.statePath(ownershipMarkerFile)); err != nil {
		if !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("look into the state folder: %w", err)
		}
		if _, err := os.Stat(i.StateDir); errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return fmt.Errorf("%s is not marked as minato's; remove it yourself if nobody needs it", i.StateDir)
	}

	// Remove the marker file last, so that an interrupted removal can be retried, and because lockStateDir locks that
	// file.
	err := removeExcept(i.StateDir, append(keep, i.statePath(ownershipMarkerFile)))
	if err == nil && len(keep) == 0 {
		err = os.RemoveAll(i.StateDir)
	}
	if err != nil {
		return fmt.Errorf("remove the state: %w", err)
	}
	return nil
}

// removeExcept recursively removes path, except for the paths in keep and their parent directories.
func removeExcept(path string, keep []string) error {
	if slices.Contains(keep, path) {
		return nil
	}
	isBelowPath := func(kept string) bool { return strings.HasPrefix(kept, path+string(filepath.Separator)) }
	if !slices.ContainsFunc(keep, isBelowPath) {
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
	Addrs []netip.Addr `json:"addrs"` // one per IP family, in the order of Config.Families; filled in by Complete
	// PodRangeIndex says which subnet of Family.PodCIDR the node's pods use, counting from 1. If it is zero, the node's
	// position in Config.Nodes decides.
	PodRangeIndex int `json:"podRange,omitempty"`

	// The remaining fields apply only with Config.HostIsNode. State from older releases lacks them.
	Interfaces    []string       `json:"links,omitempty"`  // one per address; "" means choose again at next start
	ExplicitAddrs []netip.Addr   `json:"chosen,omitempty"` // the addresses that the user set with --node
	PreviousAddrs []netip.Prefix `json:"former,omitempty"` // the node's earlier addresses, newest first
}

// Config is the configuration of an instance. Complete fills in the settings that the user has left out.
type Config struct {
	Version    int      `json:"version"` // see StateVersion; set by SaveConfig
	Nodes      []Node   `json:"nodes"`
	HostIsNode bool     `json:"host,omitempty"` // the host is the only node (--host)
	Families   []Family `json:"families"`       // the first one is the default for Services
	// KubernetesVersion is the minor version used at the last start, such as 1.37. It is empty in state written by minato
	// releases that shipped Kubernetes 1.36.
	KubernetesVersion string `json:"kubernetes,omitempty"`
	// NodesChanged is true once `minato node add` or `minato node remove` has been used.
	NodesChanged bool `json:"nodesChanged,omitempty"`
	// LoadBalancerRanges holds the addresses for LoadBalancer Services while no ConfigMap defines pools. If it is empty,
	// Family.LoadBalancerRange applies. With HostIsNode there is no default, because any address could belong to another
	// machine.
	LoadBalancerRanges []model.AddrRange `json:"loadBalancer,omitempty"`
	ClusterDomain      string            `json:"clusterDomain"`
	APIPort            uint16            `json:"apiPort"`
	UpstreamDNS        []netip.AddrPort  `json:"upstreamDNS,omitempty"` // empty: the host's resolv.conf
	// NodePortAddresses limits the node addresses that serve NodePorts. Empty means all addresses.
	NodePortAddresses []netip.Prefix `json:"nodePortAddresses,omitempty"`
	RefuseExternalIPs bool           `json:"refuseExternalIPs,omitempty"`
	NoGatewayAPI      bool           `json:"noGatewayAPI,omitempty"` // do not install the CRDs and the GatewayClass
	model.IngressPolicy
	Ingress      route.Settings `json:"ingress,omitzero"`
	LANAccess    bool           `json:"lanAccess,omitempty"`    // other machines may connect to the cluster
	RegistryPort uint16         `json:"registryPort,omitempty"` // loopback port of the image registry; 0 disables it
	Kubeconfig   string         `json:"kubeconfig,omitempty"`   // the file given with --kubeconfig
	// CertificateLifetime is how long new certificates last; zero means two years.
	CertificateLifetime time.Duration `json:"certificateLifetime,omitempty"`
	// EventTTL is how long Events are kept; zero means an hour.
	EventTTL time.Duration `json:"eventTTL,omitempty"`
	// RegistryHostsDir is the absolute path of a directory in the format of containerd's certs.d, or empty.
	RegistryHostsDir string `json:"registryHosts,omitempty"`
	// ShutdownGracePeriod caps the grace period of pods when the machine shuts down; zero means
	// DefaultShutdownGracePeriod.
	ShutdownGracePeriod time.Duration `json:"shutdownGrace,omitempty"`
	// PublishPorts also serves the API, HTTP and HTTPS on the host's own addresses, so that `docker run --publish` can
	// reach them.
	PublishPorts bool `json:"publish,omitempty"`
	// LANZone is the DNS zone in which other machines find Ingresses, Gateways and load balancers; empty for none.
	LANZone string `json:"lanZone,omitempty"`
	// NetworkPolicyMode is the enforcement mode. If it is empty, the first start chooses one; see netpol.InitialMode.
	NetworkPolicyMode netpol.Mode `json:"networkPolicy,omitempty"`
	// KeepDeadConnections leaves the connections to pods on a dead node open.
	KeepDeadConnections bool `json:"keepDeadConnections,omitempty"`
}

// StateVersion is the version of the state directory's format that this release writes; it reads all earlier ones too.
// It increases whenever the previous release can no longer read the state. Version 2 added Node.PodRangeIndex.
const StateVersion = 2

// ErrStateTooNew means that a newer release of minato wrote the state.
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
	c.Version = StateVersion
	return writeJSON(i.statePath(configFile), c)
}

// LoadNodeConditions reads the conditions that SaveNodeConditions last wrote; nil if there are none.
func (i Instance) LoadNodeConditions() (conditions map[string]string, err error) {
	b, err := os.ReadFile(i.statePath(nodeConditionsFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the conditions of the nodes: %w", err)
	}
	if err := json.Unmarshal(b, &conditions); err != nil {
		return nil, fmt.Errorf("%s is damaged; remove it, and all nodes start as healthy: %w",
			i.statePath(nodeConditionsFile), err)
	}
	return conditions, nil
}

// SaveNodeConditions saves each node's condition, such as "stopped", for the next start. The key is the node name.
func (i Instance) SaveNodeConditions(conditions map[string]string) error {
	return writeJSON(i.statePath(nodeConditionsFile), conditions)
}

// keyLen is the length of a key for HMAC-SHA256.
const keyLen = 32

// HeartbeatKey returns the key with which the instance's nodes sign their heartbeats.
func (i Instance) HeartbeatKey() ([]byte, error) { return i.loadOrCreateKey("heartbeat") }

// ImageMirrorKey returns the key with which containerd authenticates to the image mirror. The mirror needs a key
// because any local user can connect to it.
func (i Instance) ImageMirrorKey() ([]byte, error) { return i.loadOrCreateKey("mirror") }

// loadOrCreateKey reads the key for a purpose from the state directory. It generates a new key if the file is missing
// or damaged.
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

func writeJSON(file string, v any) error {
	b, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return fmt.Errorf("encode %s: %w", filepath.Base(file), err)
	}
	return atomicfile.Write(file, b)
}
