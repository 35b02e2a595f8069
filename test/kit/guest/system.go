//go:build linux

package guest

import (
	"context"
	"crypto/sha256"
	_ "embed"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"

	"minato/test/kit/recipe"
)

//go:embed build.sh
var buildScript string

// System says what is installed on a guest.
type System struct {
	Name     string
	Suite    string // the Debian release of the programs
	Kernel   string // the Debian release of the kernel
	Arch     string
	Full     bool // with systemd, AppArmor and a user with sudo; otherwise the user is root
	Packages string
}

const (
	tools      = "containerd runc iproute2 procps nftables iptables util-linux"
	userTools  = tools + " curl socat"
	neighbours = " docker.io ufw firewalld network-manager systemd-resolved" // installed, but turned off
	engines    = "docker.io docker-compose podman skopeo netavark aardvark-dns iptables nftables iproute2 curl socat"
	rootless   = engines + " docker-cli uidmap dbus-user-session passt rootlesskit slirp4netns procps"
)

// The systems that the tests boot.
var (
	Linux510    = System{"linux5.10", "bookworm", "bullseye", runtime.GOARCH, false, tools}
	Linux61     = System{"linux6.1", "bookworm", "bookworm", runtime.GOARCH, false, tools}
	Debian12    = System{"debian12", "bookworm", "bookworm", "amd64", true, userTools + neighbours}
	Debian13    = System{"debian13", "trixie", "trixie", "amd64", true, userTools + neighbours + " docker-cli"}
	Engines     = System{"engines", "bookworm", "bookworm", "amd64", true, engines}
	Rootless    = System{"rootless", "trixie", "trixie", "amd64", true, rootless}
	Debian12Arm = System{"arm64", "bookworm", "bookworm", "arm64", true, userTools}
)

// Build returns the folder with the system's kernel and disk. It builds them if the cache lacks them.
func (s System) Build(ctx context.Context) (string, error) {
	images, err := recipe.Cache()
	if err != nil {
		return "", err
	}
	key := sha256.Sum256([]byte(fmt.Sprint(s, buildScript)))
	dir := filepath.Join(filepath.Dir(images), "guests", fmt.Sprintf("%s-%x", s.Name, key[:6]))
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return "", err
	}
	unfinished, err := os.MkdirTemp(filepath.Dir(dir), "unfinished-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(unfinished)
	cmd := exec.CommandContext(ctx, "unshare", "--mount", "bash", "-c", buildScript) // so that no mount can be left
	cmd.Dir = unfinished
	cmd.Env = append(os.Environ(), "SUITE="+s.Suite, "KERNEL="+s.Kernel, "ARCH="+s.Arch, "PACKAGES="+s.Packages,
		fmt.Sprint("FULL=", s.Full))
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build guest %s: %w\n%s", s.Name, err, out)
	}
	return dir, os.Rename(unfinished, dir)
}

// emulator returns the start of QEMU's command line, and the name of the guest's console.
func (s System) emulator() (argv []string, console string) {
	if s.Arch == "arm64" { // the CPU of a Raspberry Pi 4
		return strings.Fields("qemu-system-aarch64 -machine virt -cpu cortex-a72"), "ttyAMA0"
	}
	return strings.Fields("qemu-system-x86_64 -machine q35 -cpu Westmere"), "ttyS0"
}
