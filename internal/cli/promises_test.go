package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"minato/internal/cli/doctor"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/inspect/flows"
	"minato/internal/inspect/verify"
	"minato/internal/migrate/ingress"
	"minato/internal/migrate/preflight"
	"minato/internal/run/instance"
	"minato/internal/sys/controlsocket"
	"minato/test/kit/promises"
)

func TestPromisesOfCommandsAndFlags(t *testing.T) {
	today := promises.Set{}
	var walk func(*cobra.Command)
	walk = func(c *cobra.Command) {
		today.Add(c.CommandPath(), c.ValidArgs...)
		c.LocalFlags().VisitAll(func(f *pflag.Flag) {
			today.Add(c.CommandPath(), "--"+f.Name)
			if f.Shorthand != "" {
				today.Add(c.CommandPath(), "-"+f.Shorthand)
			}
			if f.DefValue != "" {
				today.Add(c.CommandPath(), "--"+f.Name+"="+f.DefValue)
			}
			for _, format := range []string{"text", "json", "yaml"} {
				if f.Name == "output" && f.Value.Set(format) == nil {
					today.Add(c.CommandPath(), "-o"+format)
				}
			}
		})
		for _, sub := range c.Commands() {
			walk(sub)
		}
	}
	walk(newRoot())
	today.Add("keys of minato up --config", configKeys(t)...)
	for _, v := range []explain.Verdict{explain.Delivered, explain.Refused, explain.Dropped, explain.NoSuchName} {
		today.Add("exit code of explain when "+string(v), fmt.Sprint(v.ExitCode()))
	}
	for _, line := range []string{"version", "no-such-command", "status --no-such-flag", "status --name not-there",
		"up --nodes x", "up --config /no/such/file"} {
		today.Add("exit code of minato "+line, fmt.Sprint(Main("minato", strings.Fields(line))))
	}
	promises.Keep(t, "minato", today)
}

// configKeys returns the flags of up that a file can set. A key counts if it gets as far as the check of its value.
func configKeys(t *testing.T) (keys []string) {
	file := filepath.Join(t.TempDir(), "f.yaml")
	up, _, err := newRoot().Find([]string{"up"})
	if err != nil || up.ParseFlags(nil) != nil { // adds the flags of every command
		t.Fatal(err)
	}
	up.Flags().VisitAll(func(f *pflag.Flag) {
		if err := os.WriteFile(file, []byte(f.Name+": x"), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := readConfigFile(up, file); err == nil || strings.Contains(err.Error(), "invalid --"+f.Name) {
			keys = append(keys, f.Name)
		}
	})
	return keys
}

func TestPromisesOfJSON(t *testing.T) {
	today := promises.Set{}
	today.AddJSON("doctor", reflect.TypeFor[[]doctor.Finding]())
	today.AddJSON("explain --all", reflect.TypeFor[check.Report]())
	today.AddJSON("explain", reflect.TypeFor[explain.Result]())
	today.AddJSON("flows", reflect.TypeFor[flows.Flow]())
	today.AddJSON("flows --l7", reflect.TypeFor[flows.L7Count]())
	today.AddJSON("image list", reflect.TypeOf((*controlsocket.Client).Images).Out(0))
	today.AddJSON("migrate cluster", reflect.TypeFor[preflight.Report]())
	today.AddJSON("migrate ingress", reflect.TypeOf(ingress.Check).Out(0))
	today.AddJSON("node list", reflect.TypeOf((*options).fetchNodes).Out(0))
	today.AddJSON("verify", reflect.TypeFor[verify.Report]())
	today.AddJSON("instance.json", reflect.TypeFor[instance.Config]())
	promises.Keep(t, "json", today)
}
