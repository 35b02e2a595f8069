// Package recipe makes the container images that the walkthroughs use, out of Debian packages: no registry is asked.
//
// An image carries the name of the well-known one and what the walkthroughs need of it, not its version: `nginx:1.12`
// is the nginx of the machine's Debian. The same packages give the same bytes.
//
// It loads images nowhere, and makes them for the architecture that apt is set up for.
package recipe

import (
	"fmt"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// recipe says what an image is made of. Images that share a layer share its bytes.
type recipe struct {
	Name   string // as one writes it in a pod, such as nginx:1.12
	Layers []layer
	Config v1.Config
}

// layer is the files of some packages, without those of the layers below, and a few files of our own.
type layer struct {
	Name     string // also the folder below root/ that holds our own files
	Packages []string
	Links    map[string]string // path -> target
	Dirs     map[string]int64  // that no package brings -> Unix mode
	Busybox  string            // path of a busybox, whose applets become links to it
}

// path is what the official images set.
const path = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// skipped packages serve maintainer scripts, init systems or the package manager alone, are compilers (tcc does), or
// have features that no walkthrough uses.
var skipped = []string{
	"adduser", "apache2", "apache2-api-20120211", "awk", "base-files", "ca-certificates", "debconf", "debianutils",
	"default-mysql-client", "dpkg", "gcc-aarch64-linux-gnu", "gcc-x86-64-linux-gnu", "init-system-helpers", "iproute2",
	"krb5-locales", "libldap-common", "lsb-base", "openssl", "passwd", "perl", "perl-base", "php-gd", "publicsuffix",
	"sysvinit-utils", "ucf", "usr-is-merged", "usrmerge",
	"libllvm14", "locales", "postgresql-client-common", "postgresql-common", "ssl-cert",
}

// merged are the links and folders of a system whose programs and libraries are all below /usr.
var merged = map[string]string{"bin": "usr/bin", "sbin": "usr/sbin", "lib": "usr/lib", "lib64": "usr/lib64"}

var skeleton = map[string]int64{
	"dev": 0o755, "etc": 0o755, "home": 0o755, "proc": 0o555, "root": 0o700, "run": 0o755, "sys": 0o555, "tmp": 0o1777,
	"usr/bin": 0o755, "usr/sbin": 0o755, "usr/lib": 0o755, "usr/lib64": 0o755, "usr/local/bin": 0o755, "var/log": 0o755,
	"var/tmp": 0o1777,
}

var (
	base = layer{
		Name:     "base",
		Packages: []string{"bash", "coreutils", "dash", "hostname", "libc6", "ncurses-base"},
		Links:    merged,
		Dirs:     skeleton,
	}
	busybox = layer{
		Name:     "busybox",
		Packages: []string{"busybox-static"},
		Links:    merged,
		Dirs:     skeleton,
		Busybox:  "usr/bin/busybox",
	}
	pause  = layer{Name: "pause", Packages: []string{"catatonit"}, Dirs: skeleton}
	libc   = layer{Name: "libc", Packages: []string{"libc-bin", "musl", "musl-dev", "tcc"}}
	curl   = layer{Name: "curl", Packages: []string{"curl"}}
	getent = layer{Name: "getent", Packages: []string{"libc-bin"}}
	icu    = layer{Name: "icu", Packages: []string{"libxml2"}} // the largest library of dig and of PHP
	dig    = layer{Name: "dig", Packages: []string{"bind9-dnsutils"}}
	redis  = layer{Name: "redis", Packages: []string{"redis-server"}, Dirs: map[string]int64{"data": 0o755}}
	nginx  = layer{
		Name:     "nginx",
		Packages: []string{"nginx"},
		Links:    map[string]string{"var/log/nginx/access.log": "/dev/stdout", "var/log/nginx/error.log": "/dev/stderr"},
		Dirs:     map[string]int64{"var/lib/nginx": 0o755, "var/log/nginx": 0o755},
	}
	mysql = layer{
		Name:     "mysql",
		Packages: []string{"mariadb-client-core", "mariadb-server-core", "sed"},
		Dirs:     map[string]int64{"var/lib/mysql": 0o755},
	}
	postgres  = layer{Name: "postgres", Packages: []string{"postgresql"}}
	wordpress = layer{
		Name: "wordpress",
		Packages: []string{
			"apache2-bin", "libapache2-mod-php", "php-mysql", "wordpress", "wordpress-theme-twentytwentythree",
		},
		Links: map[string]string{"var/www/javascript": "/usr/share/javascript", "var/www/php": "/usr/share/php"},
		Dirs:  map[string]int64{"var/www": 0o755, "var/www/html": 0o755},
	}
	// tools are the programs that upstream's conformance tests run in a container, beside those of busybox.
	tools = layer{
		Name: "tools",
		Packages: []string{
			"bash-static", "bind9-dnsutils", "curl", "iperf", "iproute2", "libc-bin", "netcat-openbsd",
			"wget", // that of busybox crashes if it has a timeout
		},
		Links: map[string]string{
			"usr/bin/bash": "bash-static",
			"usr/bin/nc":   "nc.openbsd",
			"usr/bin/sh":   "bash-static", // busybox's sh drops environment variables such as data-1
		},
		Dirs: map[string]int64{"uploads": 0o777},
	}
	// netfilter has the programs that kube-proxy runs. The links are those that the package's scripts would make.
	netfilter = layer{
		Name:     "netfilter",
		Packages: []string{"iptables", "nftables"},
		Links: map[string]string{
			"usr/sbin/iptables": "iptables-nft", "usr/sbin/ip6tables": "ip6tables-nft",
			"usr/sbin/iptables-save": "iptables-nft-save", "usr/sbin/ip6tables-save": "ip6tables-nft-save",
			"usr/sbin/iptables-restore": "iptables-nft-restore", "usr/sbin/ip6tables-restore": "ip6tables-nft-restore",
		},
	}
)

// recipes are the images of the five articles and of kubernetes.io's tutorials, and five of our own: resolvers of C
// libraries to compare, the program that holds the namespaces of a pod on an upstream cluster, the bases of
// upstream's test images and of kube-proxy, and two databases with their clients.
func recipes() []recipe {
	web := v1.Config{
		Env:          []string{path},
		Cmd:          []string{"nginx", "-g", "daemon off;"},
		ExposedPorts: map[string]struct{}{"80/tcp": {}},
		StopSignal:   "SIGQUIT",
	}
	store := v1.Config{
		Env:          []string{path},
		Cmd:          []string{"redis-server", "--protected-mode", "no"},
		ExposedPorts: map[string]struct{}{"6379/tcp": {}},
		WorkingDir:   "/data",
	}
	script := v1.Config{
		Env: []string{path, "PHP_INI_SCAN_DIR=/etc/php"},
		Cmd: []string{"sh", "/usr/local/bin/entrypoint"},
	}
	shell := func(program string) v1.Config { return v1.Config{Env: []string{path}, Cmd: []string{program}} }
	return []recipe{
		{"nginx", []layer{base, curl, getent, nginx}, web}, // the official image has both tools
		{"nginx:1.12", []layer{base, nginx}, web},
		{"redis:3.2", []layer{base, curl, redis}, store},
		{"alpine", []layer{busybox}, shell("/bin/sh")},
		{"busybox", []layer{busybox}, shell("sh")},
		{"centos:7", []layer{base, dig}, shell("/bin/bash")},
		{"thr3a/debugger", []layer{base, dig, curl}, shell("/bin/bash")},
		{"registry.k8s.io/nginx-slim:0.24", []layer{base, curl, nginx}, web},
		{"registry.k8s.io/nginx-slim:0.21", []layer{base, curl, nginx}, web},
		{"busybox:1.28", []layer{base, icu, dig}, shell("sh")}, // the last one whose nslookup finds web-0.nginx
		{"mysql:8.0", []layer{base, mysql}, script},
		{"wordpress:6.2.1-apache", []layer{base, icu, wordpress}, script},
		{"minato/libc", []layer{base, libc}, shell("/bin/bash")},
		{"minato/databases", []layer{base, icu, redis, postgres}, shell("/bin/bash")},
		{"minato/tools", []layer{busybox, tools}, shell("/bin/sh")},
		{"minato/netfilter", []layer{busybox, netfilter}, shell("/bin/sh")},
		{"minato/pause", []layer{pause}, v1.Config{Cmd: []string{"/usr/bin/catatonit", "-P"}}},
	}
}

// Names are the images that Tars makes.
func Names() []string {
	var names []string
	for _, r := range recipes() {
		names = append(names, r.Name)
	}
	return names
}

func find(name string) (recipe, error) {
	all := recipes()
	i := slices.IndexFunc(all, func(r recipe) bool { return r.Name == name })
	if i < 0 {
		return recipe{}, fmt.Errorf("no image %q: choose from %q", name, Names())
	}
	return all[i], nil
}
