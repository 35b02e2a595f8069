package cli

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"testing/iotest"

	"minato/internal/cli/client"
	"minato/internal/run/instance"
	"minato/test/kit/testenv"
)

// execute runs a command line and returns its output and its error.
func execute(args ...string) (string, error) {
	root := newRoot()
	var out bytes.Buffer
	root.SetOut(&out)
	root.SetErr(&out)
	root.SetArgs(args)
	err := root.ExecuteContext(context.Background())
	return out.String(), err
}

func TestUsageErrorsSayWhatToDoAndEndWith2(t *testing.T) {
	testenv.RequireContainers(t) // up checks the machine before some of its flags
	state := t.TempDir()
	for name, tt := range map[string]struct {
		args []string
		want string
	}{
		"unknown flag":         {[]string{"status", "--nmae", "x"}, "unknown flag"},
		"bad name":             {[]string{"status", "--name", "A/B"}, "invalid --name"},
		"bad range":            {[]string{"up", "--node-cidr", "172.30.0.0"}, "invalid --node-cidr"},
		"ranges overlap":       {[]string{"up", "--pod-cidr", "10.96.0.0/16"}, "choose ranges that do not overlap"},
		"node without address": {[]string{"up", "--node", "a="}, "NAME=ADDRESS"},
		"node outside":         {[]string{"up", "--node", "a=192.168.1.1"}, "is not in --node-cidr"},
		"negative grace":       {[]string{"down", "--name", "clitest", "--grace", "-1s"}, "a duration such as 5s"},
		"endless shutdown":     {[]string{"up", "--shutdown-grace", "1h"}, "from 1s to 25m"},
		"no DNS server":        {[]string{"up", "--upstream-dns", "dns.example"}, "ADDRESS or ADDRESS:PORT"},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := execute(append(tt.args, "--state-dir", state)...)
			var exit *client.ExitError
			if !errors.As(err, &exit) || exit.Code != client.ExitUsage || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("got %v, want usage error with %q", err, tt.want)
			}
		})
	}
}

func TestAWrongWordEndsWith2AndSaysWhatWasMeant(t *testing.T) {
	for line, want := range map[string]string{
		"statsu":                   `unknown command "statsu"; did you mean "status"?`,
		"statsu -o json":           `unknown command "statsu"; did you mean "status"?`,
		"qqqqqq":                   "unknown command \"qqqqqq\"; see `minato --help`",
		"node lst":                 `unknown command "lst"; did you mean "list"?`,
		"node lst --grace 1s":      `unknown command "lst"; did you mean "list"?`,
		"image lod x.tar":          `unknown command "lod"; did you mean "load"?`,
		"status --ouput json":      `unknown flag "--ouput"; did you mean "--output"?`,
		"status --nmae x":          `unknown flag "--nmae"; did you mean "--name" or "--node"?`,
		"explain web:80 --form=x":  `unknown flag "--form"; did you mean "--from"?`,
		"--qqqqqq":                 "unknown flag \"--qqqqqq\"; see `minato --help`",
		"node kill":                "wrong number of arguments; usage: minato node kill NODE [flags]",
		"status -x":                "unknown shorthand flag: 'x' in -x; see `minato status --help`",
		"status --output=sideways": `invalid --output "sideways": must be text, json or yaml`,
		"status --watch=x":         `invalid --watch "x": must be true or false`,
		"up --nodes x":             `invalid --nodes "x": must be a number`,
		"node stop n --grace x":    `invalid --grace "x": must be a duration such as 500ms or 2s`,
		"show servces":             `unknown view "servces"; did you mean "services"?`,
		"get pods":                 `unknown command "get"; did you mean "kubectl get"?`,
		"help tutrial":             `unknown command "tutrial"; did you mean "tutorial"?`,
		"tutorial kindz":           `unknown lesson "kindz"; the lessons are kinds, network, nodeport, expose, names, gateway, policies`,
		"tutorial --yes":           "--yes needs a lesson; `minato tutorial` lists them",
	} {
		_, err := execute(strings.Fields(line)...)
		var exit *client.ExitError
		if !errors.As(err, &exit) || exit.Code != client.ExitUsage || err.Error() != want {
			t.Errorf("minato %s\n got %v\nwant %s", line, err, want)
		}
	}
}

func TestCommandsOfMinikubeAndKindLeadToOurs(t *testing.T) {
	for line, want := range map[string]string{
		"start":                     `unknown command "start"; did you mean "up"?`,
		"start --driver=docker":     `unknown command "start"; did you mean "up"?`,
		"help start":                `unknown command "start"; did you mean "up"?`,
		"stop":                      `unknown command "stop"; did you mean "down"?`,
		"create cluster --name lab": `unknown command "create cluster"; did you mean "up"?`,
		"create deployment web":     `unknown command "create"; did you mean "kubectl create"?`,
		"delete cluster":            `unknown command "delete cluster"; did you mean "delete"?`,
		"load docker-image web":     `unknown command "load"; did you mean "image load"?`,
		"node delete node2":         `unknown command "node delete"; did you mean "node remove"?`,
		"tunnel":                    `unknown command "tunnel"; this machine reaches LoadBalancer IPs without a tunnel`,
	} {
		_, err := execute(strings.Fields(line)...)
		var exit *client.ExitError
		if !errors.As(err, &exit) || exit.Code != client.ExitUsage || err.Error() != want {
			t.Errorf("minato %s\n got %v\nwant %s", line, err, want)
		}
	}
}

func TestAVerbThatOnlyHasVerbsListsThem(t *testing.T) {
	for line, want := range map[string]string{
		"": "Run a cluster on this machine:\n  backup ", "node": "Available Commands:", "image": "Available Commands:",
	} {
		out, err := execute(strings.Fields(line)...)
		if err != nil || !strings.Contains(out, want) {
			t.Errorf("minato %s: %v, %q", line, err, out)
		}
	}
}

func TestEveryCommandHasAGroupInTheHelp(t *testing.T) {
	for _, c := range newRoot().Commands() {
		if c.GroupID == "" && c.Name() != "completion" && c.Name() != "version" {
			t.Errorf("%s has no group; add it to client.groupCommands", c.Name())
		}
	}
}

func TestWithoutARunningInstanceCommandsSayHowToStartIt(t *testing.T) {
	for _, args := range [][]string{{"status"}, {"diff"}, {"show", "services"}, {"explain", "web:80"}, {"node", "list"},
		{"image", "list"}} {
		_, err := execute(append(args, "--name", "not-there", "--state-dir", t.TempDir())...)
		want := "minato is not running; start it with `sudo minato up --name not-there`"
		if args[0] != "node" && args[0] != "image" {
			want += ", or ask a cluster with --kubeconfig"
		}
		if err == nil || err.Error() != want {
			t.Errorf("minato %s: %v", strings.Join(args, " "), err)
		}
	}
}

// config returns the configuration that `up` makes from these arguments. old is the saved configuration of the
// instance, nil if there is none.
func config(t *testing.T, old *instance.Config, args ...string) (instance.Config, error) {
	t.Helper()
	dir := t.TempDir()
	inst := instance.Instance{Name: "t", StateDir: filepath.Join(dir, "state"), RunDir: filepath.Join(dir, "run")}
	if err := inst.MakeDirs(); err != nil {
		t.Fatal(err)
	}
	if old != nil {
		if err := inst.SaveConfig(*old); err != nil {
			t.Fatal(err)
		}
	}
	f := &upFlags{}
	c := newUpCommand(f)
	if err := c.ParseFlags(args); err != nil {
		t.Fatal(err)
	}
	if f.configPath != "" {
		if _, err := readConfigFile(c, f.configPath); err != nil {
			return instance.Config{}, err
		}
	}
	return f.buildConfig(c, inst)
}

func TestANewInstanceHasTheDefaults(t *testing.T) {
	c, err := config(t, nil)
	if err != nil || len(c.Nodes) != 3 || c.PodCIDRs()[0].String() != "10.244.0.0/16" ||
		c.ClusterDomain != "cluster.local" {
		t.Errorf("%+v, %v", c, err)
	}
}

func TestAnInstanceKeepsWhatIsNotSaid(t *testing.T) {
	first, err := config(t, nil, "--nodes", "1", "--upstream-dns", "192.0.2.53")
	if err != nil {
		t.Fatal(err)
	}
	again, err := config(t, &first)
	if err != nil || len(again.Nodes) != 1 || again.UpstreamDNS[0] != netip.MustParseAddrPort("192.0.2.53:53") {
		t.Errorf("%+v, %v", again, err)
	}
	again, err = config(t, &first, "--upstream-dns", "")
	if err != nil || len(again.UpstreamDNS) != 0 {
		t.Errorf("an empty list does not remove the saved one: %+v, %v", again, err)
	}
}

func TestAnImageIsLoadedFromTheContainerEngineOfTheMachine(t *testing.T) {
	testenv.RequireRoot(t) // run folders belong to root
	i, err := instance.New("cli-load", t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	if err := i.MakeDirs(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(i.RunDir) })
	socket, err := net.Listen("unix", i.ControlSocket())
	if err != nil {
		t.Fatal(err)
	}
	go http.Serve(socket, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if archive, err := io.ReadAll(r.Body); err == nil {
			json.NewEncoder(w).Encode([]string{string(archive)})
		}
	}))
	t.Cleanup(func() { socket.Close() })
	t.Chdir(t.TempDir())
	if err := os.Mkdir("app:dev", 0o755); err != nil { // the folder with its source may have the same name
		t.Fatal(err)
	}
	for _, test := range []struct{ engine, script, out, err string }{
		{"docker", `[ "$*" = "save -- app:dev" ] && printf archive`, "loaded archive\n", ""},
		{"podman", `[ "$*" = "save -- app:dev" ] && printf archive`, "loaded archive\n", ""},
		{"docker", `echo No such image >&2; exit 1`, "",
			"load app:dev: there is no such file, and `docker save` failed: No such image"},
		{"none", "", "", "load app:dev: there is no such file, and neither Docker nor Podman is installed"},
	} {
		bin := t.TempDir()
		if err := os.WriteFile(filepath.Join(bin, test.engine), []byte("#!/bin/sh\n"+test.script), 0o755); err != nil {
			t.Fatal(err)
		}
		t.Setenv("PATH", bin)
		out, err := execute("image", "load", "app:dev", "--name", i.Name, "--state-dir", i.StateDir)
		if out != test.out || fmt.Sprint(err) != cmp.Or(test.err, "<nil>") {
			t.Errorf("%s: %q, %v; want %q, %s", test.engine, out, err, test.out, test.err)
		}
	}
}

func TestAConfigurationFileHasTheFlagsOfUp(t *testing.T) {
	file := filepath.Join(t.TempDir(), "minato.yaml")
	for _, test := range []struct {
		content, want string
		args          []string
	}{
		{"nodes: 2", "", []string{"--nodes", "2"}},
		{"nodes: 5", "", []string{"--nodes", "2"}}, // the command line has priority
		{"node: [one, two=172.30.0.9]\nip-family: dual", "",
			[]string{"--node", "one", "--node", "two=172.30.0.9", "--ip-family", "dual"}},
		{"upstream-dns: []", "", []string{"--upstream-dns", ""}},
		{"lan-access: true\nndoes: 2", `minato.yaml:2: unknown flag "--ndoes"; did you mean "--nodes"?`, nil},
		{"config: other.yaml", "minato.yaml:1: --config works only on the command line", nil},
		{"help: true", "minato.yaml:1: --help works only on the command line", nil},
		{"lan-access: yes\n---\nnodes: 010\napi-port: 06444", "",
			[]string{"--lan-access", "--nodes", "10", "--api-port", "6444"}},
		{"nodes: [2]\nupstream-dns:", "", []string{"--nodes", "2"}},
		{"nodes: [2, 1]", "minato.yaml:1: nodes takes one value, not a list of 2", nil},
		{"nodes: 100000000", `minato.yaml:1: invalid --nodes "100000000": must not be negative or more than 1000`, nil},
		{"api-port: 65536", `minato.yaml:1: invalid --api-port "65536": must not be negative or more than 65535`, nil},
		{"kubeconfig: /dev/zero", `minato.yaml:1: invalid --kubeconfig "/dev/zero": must be a file, not a device`, nil},
		{"nodes: two", `minato.yaml:1: invalid --nodes "two": must be a number`, nil},
	} {
		if err := os.WriteFile(file, []byte(test.content), 0o600); err != nil {
			t.Fatal(err)
		}
		got, err := config(t, nil, append(test.args[:len(test.args):len(test.args)], "--config", file)...)
		if test.want != "" {
			if err == nil || !strings.HasSuffix(err.Error(), test.want) {
				t.Errorf("%s: %v, want %s", test.content, err, test.want)
			}
			continue
		}
		want, wantErr := config(t, nil, test.args...)
		if !reflect.DeepEqual(got, want) || err != nil || wantErr != nil {
			t.Errorf("%s:\n%+v, %v, want\n%+v, %v", test.content, got, err, want, wantErr)
		}
	}
}

func TestWhatCannotChangeIsRefused(t *testing.T) {
	first, err := config(t, nil)
	if err != nil {
		t.Fatal(err)
	}
	_, err = config(t, &first, "--service-cidr", "10.112.0.0/12")
	if err == nil || !strings.Contains(err.Error(), "minato delete --name t") ||
		!strings.Contains(err.Error(), "--service-cidr") {
		t.Errorf("got %v", err)
	}
}

func TestProgressEndsWithReadyOrAnErrorOrNotAtAll(t *testing.T) {
	for text, want := range map[string]struct {
		ended   bool
		failure string
	}{
		"network 3ms\nready in 1s\n" + progressEndMarker: {true, ""},
		"network 3ms\n" + progressEndMarker + "free the port:\nlisten tcp: in use": {true,
			"free the port:\nlisten tcp: in use"},
		"network 3ms\n": {false, ""}, // killed before the end
	} {
		for _, r := range []io.Reader{strings.NewReader(text), iotest.OneByteReader(strings.NewReader(text))} {
			var out bytes.Buffer
			ended, failure, err := copyProgress(&out, r)
			copied, _, _ := strings.Cut(text, progressEndMarker)
			if err != nil || ended != want.ended || failure != want.failure || out.String() != copied {
				t.Errorf("%q: ended %t, %q, %v, copied %q", text, ended, failure, err, out.String())
			}
		}
	}
}

func TestWithoutANameTheInstanceIsSaidWhereOthersRun(t *testing.T) {
	testenv.RequireRoot(t) // run folders belong to root
	other, err := instance.New(fmt.Sprintf("test-%d", os.Getpid()), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	if err := other.MakeDirs(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(other.RunDir) })
	says := func() string {
		var out strings.Builder
		(&client.Options{Name: instance.DefaultName}).WarnOtherInstances(&out)
		return out.String()
	}
	if got := says(); strings.Contains(got, other.Name) {
		t.Errorf("an instance that does not run is named: %s", got)
	}
	l, err := net.Listen("unix", other.ControlSocket())
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if got := says(); !strings.HasPrefix(got, "minato: using instance minato; choose another with --name") ||
		!strings.Contains(got, other.Name) {
		t.Errorf("got %q", got)
	}
}
