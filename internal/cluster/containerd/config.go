package containerd

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"text/template"

	"golang.org/x/sys/unix"
	"k8s.io/apimachinery/pkg/util/version"

	"minato/internal/cluster/containerd/registries"
	"minato/internal/sys/atomicfile"
)

// Config configures the instance's private containerd. Its directories must not be shared with another instance.
type Config struct {
	Dir        string // for files that survive a reboot: images, snapshots, configuration, CNI files, log
	RunDir     string // for sockets, and the state of running containers
	PauseImage string // image of every pod's sandbox container
	MirrorURL  string // base URL of the first registry mirror, "http://127.0.0.1:PORT"; empty for none
	MirrorAuth string // Authorization header for requests to the mirror
	CgroupRoot string // optional: parent of all pods' cgroups, removed with them
	Log        *slog.Logger

	RegistryHostsDir string // optional: the user's directory of registry settings; see package registries
}

// Socket returns the path of the gRPC socket.
func (c Config) Socket() string { return filepath.Join(c.RunDir, "containerd.sock") }

// CNIBinDir returns the directory for the CNI plugin binary; see cni.Install.
func (c Config) CNIBinDir() string { return filepath.Join(c.Dir, "cni", "bin") }

// CNIConfDir returns the directory for the CNI network configuration; see cni.Install.
func (c Config) CNIConfDir() string { return filepath.Join(c.Dir, "cni", "conf") }

// RootDir returns the directory that holds the pulled images and the unpacked layers of all images.
func (c Config) RootDir() string { return filepath.Join(c.Dir, "root") }

func (c Config) filePaths() paths {
	return paths{
		configFile:   filepath.Join(c.Dir, "config.toml"),
		logFile:      filepath.Join(c.Dir, "containerd.log"),
		pidFile:      filepath.Join(c.RunDir, "containerd.pid"),
		socket:       c.Socket(),
		rootDir:      c.RootDir(),
		stateDir:     filepath.Join(c.RunDir, "state"),
		runcStateDir: filepath.Join(c.RunDir, "runc"),
	}
}

// paths holds the paths of the files and directories that containerd and runc use.
type paths struct {
	configFile, logFile, pidFile, socket string
	rootDir                              string // images and unpacked layers
	stateDir                             string
	runcStateDir                         string
}

// templateValues holds the values for the config.toml templates.
type templateValues struct {
	Root, State, Socket, RuncRoot string
	CNIBin, CNIConf, Certs        string
	PauseImage, Snapshotter       string
	RestrictOOM, BinDirsIn        bool
}

// commonTemplate is the part of config.toml that both versions share. It disables plugins that need a file system or a
// service that may be missing. deletion_threshold = 1 frees a container's disk space soon after it is removed.
//
// Both versions also set discard_unpacked_layers, which deletes an image's archives once it is unpacked.
const commonTemplate = `root = {{printf "%q" .Root}}
state = {{printf "%q" .State}}
disabled_plugins = [
  "io.containerd.snapshotter.v1.aufs", "io.containerd.snapshotter.v1.blockfile", "io.containerd.snapshotter.v1.btrfs",
  "io.containerd.snapshotter.v1.devmapper", "io.containerd.snapshotter.v1.zfs", "io.containerd.nri.v1.nri",
  "io.containerd.internal.v1.opt", "io.containerd.internal.v1.tracing", "io.containerd.tracing.processor.v1.otlp",
]
[grpc]
  address = {{printf "%q" .Socket}}
[ttrpc]
  address = {{printf "%q" (print .Socket ".ttrpc")}}
[plugins."io.containerd.gc.v1.scheduler"]
  deletion_threshold = 1
`

// configV2Template is config.toml for containerd 1.x; see docs/cri/config.md in containerd.
const configV2Template = "version = 2\n" + commonTemplate + `[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = {{printf "%q" .PauseImage}}
  stream_server_address = "127.0.0.1"
  stream_server_port = "0"
  restrict_oom_score_adj = {{.RestrictOOM}}
  disable_hugetlb_controller = true
  tolerate_missing_hugetlb_controller = true
  netns_mounts_under_state_dir = true
  [plugins."io.containerd.grpc.v1.cri".containerd]
    snapshotter = {{printf "%q" .Snapshotter}}
    discard_unpacked_layers = true
    default_runtime_name = "runc"
    [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
      runtime_type = "io.containerd.runc.v2"
      [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
        SystemdCgroup = false
        Root = {{printf "%q" .RuncRoot}}
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = {{printf "%q" .CNIBin}}
    conf_dir = {{printf "%q" .CNIConf}}
  [plugins."io.containerd.grpc.v1.cri".registry]
    config_path = {{printf "%q" .Certs}}
`

// configV3Template is config.toml for containerd 2.x, which splits the CRI into two plugins; see docs/cri/config.md in
// containerd.
const configV3Template = "version = 3\n" + commonTemplate + `[plugins.'io.containerd.cri.v1.images']
  snapshotter = {{printf "%q" .Snapshotter}}
  discard_unpacked_layers = true
  [plugins.'io.containerd.cri.v1.images'.pinned_images]
    sandbox = {{printf "%q" .PauseImage}}
  [plugins.'io.containerd.cri.v1.images'.registry]
    config_path = {{printf "%q" .Certs}}
[plugins.'io.containerd.cri.v1.runtime']
  restrict_oom_score_adj = {{.RestrictOOM}}
  disable_hugetlb_controller = true
  tolerate_missing_hugetlb_controller = true
  netns_mounts_under_state_dir = true
  [plugins.'io.containerd.cri.v1.runtime'.containerd]
    default_runtime_name = "runc"
    [plugins.'io.containerd.cri.v1.runtime'.containerd.runtimes.runc]
      runtime_type = "io.containerd.runc.v2"
      [plugins.'io.containerd.cri.v1.runtime'.containerd.runtimes.runc.options]
        SystemdCgroup = false
        Root = {{printf "%q" .RuncRoot}}
  [plugins.'io.containerd.cri.v1.runtime'.cni]
{{- if .BinDirsIn}}
    bin_dirs = [{{printf "%q" .CNIBin}}]
{{- else}}
    bin_dir = {{printf "%q" .CNIBin}}
{{- end}}
    conf_dir = {{printf "%q" .CNIConf}}
[plugins.'io.containerd.grpc.v1.cri']
  stream_server_address = "127.0.0.1"
  stream_server_port = "0"
`

// renderConfig returns the config.toml for the given version of containerd.
func (s templateValues) renderConfig(v *version.Version) (string, error) {
	layout := configV2Template
	if v.Major() >= 2 {
		layout = configV3Template
	}
	s.BinDirsIn = v.AtLeast(version.MustParseGeneric("2.1"))

	t, err := template.New("config.toml").Parse(layout)
	if err != nil {
		return "", err
	}

	var b strings.Builder
	err = t.Execute(&b, s)
	return b.String(), err
}

// detectSettings tests what this machine supports, and returns settings that work on it.
func (c Config) detectSettings() (templateValues, error) {
	canLowerOOM, err := canLowerOOMScore()
	if err != nil {
		return templateValues{}, fmt.Errorf("test whether oom_score_adj can be lowered: %w", err)
	}

	snapshotter := "overlayfs"
	if err := tryOverlay(c.Dir); err != nil {
		c.Log.Warn("cannot mount overlayfs; copying image layers instead, which is slow and takes more disk space",
			"error", err)
		snapshotter = "native"
	}

	files := c.filePaths()
	return templateValues{
		Root:        files.rootDir,
		State:       files.stateDir,
		Socket:      files.socket,
		RuncRoot:    files.runcStateDir,
		CNIBin:      c.CNIBinDir(),
		CNIConf:     c.CNIConfDir(),
		Certs:       filepath.Join(c.Dir, "certs.d"),
		PauseImage:  c.PauseImage,
		Snapshotter: snapshotter,
		RestrictOOM: !canLowerOOM,
	}, nil
}

// writeConfig writes config.toml and the registry settings, and reports whether config.toml changed.
func (c Config) writeConfig(v *version.Version) (changed bool, err error) {
	for _, dir := range []string{c.Dir, c.RunDir} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return false, err
		}
	}

	s, err := c.detectSettings()
	if err != nil {
		return false, err
	}

	text, err := s.renderConfig(v)
	if err != nil {
		return false, err
	}
	if _, err := c.newHostsDir(v).Sync(); err != nil {
		return false, err
	}
	return writeIfChanged(c.filePaths().configFile, text)
}

// newHostsDir returns the HostsDir that manages containerd's registry settings.
func (c Config) newHostsDir(v *version.Version) *registries.HostsDir {
	return &registries.HostsDir{
		SourceDir:      c.RegistryHostsDir,
		Dir:            filepath.Join(c.Dir, "certs.d"),
		MirrorURL:      c.MirrorURL,
		MirrorAuth:     c.MirrorAuth,
		IsContainerdV1: v.Major() < 2,
	}
}

// writeIfChanged writes text to file unless the file already contains it, and reports whether it did.
func writeIfChanged(file, text string) (changed bool, err error) {
	if old, err := os.ReadFile(file); err == nil && string(old) == text {
		return false, nil
	}
	return true, atomicfile.Write(file, []byte(text))
}

// canLowerOOMScore tests whether this process may lower its oom_score_adj, and restores the value afterwards. Every pod
// sandbox requests a negative score, which the kernel denies without CAP_SYS_RESOURCE.
func canLowerOOMScore() (bool, error) {
	const file = "/proc/self/oom_score_adj"
	old, err := os.ReadFile(file)
	if err != nil {
		return false, err
	}

	n, err := strconv.Atoi(strings.TrimSpace(string(old)))
	if err != nil {
		return false, err
	}

	// Test with the score that sandboxes really request. A smaller decrease may succeed even without CAP_SYS_RESOURCE, if
	// root once gave an ancestor of this process a low score.
	const sandboxScore = -998
	if n <= sandboxScore {
		return true, nil
	}

	if err := os.WriteFile(file, []byte(strconv.Itoa(sandboxScore)), 0); err != nil {
		if errors.Is(err, os.ErrPermission) {
			return false, nil
		}
		return false, err
	}
	return true, os.WriteFile(file, old, 0)
}

// tryOverlay checks that overlayfs can be mounted in dir. That fails if dir itself is on an overlayfs, as in a
// container.
func tryOverlay(dir string) error {
	tmp, err := os.MkdirTemp(dir, "overlay-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(tmp)

	for _, name := range []string{"lower", "upper", "work", "merged"} {
		if err := os.Mkdir(filepath.Join(tmp, name), 0o700); err != nil {
			return err
		}
	}

	merged := filepath.Join(tmp, "merged")
	options := fmt.Sprintf("lowerdir=%[1]s/lower,upperdir=%[1]s/upper,workdir=%[1]s/work", tmp)
	if err := unix.Mount("overlay", merged, "overlay", 0, options); err != nil {
		return os.NewSyscallError("mount overlay", err)
	}
	return unix.Unmount(merged, 0)
}

// parseVersion parses the output of `containerd --version`, whose third word is the version.
func parseVersion(output string) (*version.Version, error) {
	words := strings.Fields(output)
	if len(words) < 3 {
		return nil, fmt.Errorf("no version in %q", output)
	}
	return version.ParseGeneric(words[2])
}
