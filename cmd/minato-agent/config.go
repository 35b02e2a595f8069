package main

import (
	"flag"
	"fmt"
	"slices"
	"strings"

	"minato/internal/run/agent"
	"minato/internal/sys/controlsocket"
	"minato/internal/text/flagfile"
)

const cleanupKubeProxyFlag, awaitKubeProxyFlag = "cleanup-kube-proxy", "await-kube-proxy"

// commandLineOnlyFlags are the flags that a configuration file cannot have.
var commandLineOnlyFlags = []string{"config", "cleanup", cleanupKubeProxyFlag, awaitKubeProxyFlag, "started", "version",
	controlsocket.PodFlag}

// readConfig sets the flags that a configuration file has, except those of the command line. fs fills cfg.
func readConfig(fs *flag.FlagSet, cfg *agent.Config, file string) error {
	given := givenFlags(fs)
	settingsByName := map[string]flagfile.Setting{}
	err := flagfile.Read(file, func(s flagfile.Setting) error {
		f := fs.Lookup(s.Name)
		if f == nil || slices.Contains(commandLineOnlyFlags, s.Name) || strings.HasPrefix(s.Name, "probe-") {
			return fmt.Errorf("unknown setting %q; see minato-agent --help", s.Name)
		}
		if given[s.Name] {
			return nil
		}

		text, err := flagText(f, s)
		if err != nil {
			return err
		}
		if err := fs.Set(s.Name, text); err != nil {
			return fmt.Errorf("set %s to %q: %w", s.Name, text, err)
		}

		settingsByName[s.Name] = s
		return nil
	})
	if err != nil {
		return err
	}

	if err := cfg.ValidateTakeOver(); err != nil {
		name, _, _ := strings.Cut(strings.TrimPrefix(err.Error(), "--"), " ")
		if s, ok := settingsByName[name]; ok {
			return s.WrapError(err)
		}
	}
	return nil
}

// givenFlags returns the names of the flags that have been set.
func givenFlags(fs *flag.FlagSet) map[string]bool {
	given := map[string]bool{}
	fs.Visit(func(f *flag.Flag) { given[f.Name] = true })
	return given
}

// flagText returns a setting as it would be on the command line. A list is the same as its values with commas between
// them. Flags with a type of package flag have one value; all others have a parser that knows whether they take a list.
func flagText(f *flag.Flag, s flagfile.Setting) (string, error) {
	if f.Name == "take-over-flag" || f.Name == "take-over-default" { // their values can have commas
		return strings.Join(s.Values, "\n"), nil
	}

	typed, ok := f.Value.(flag.Getter)
	if !ok {
		return strings.Join(s.Values, ","), nil
	}

	text, err := s.SingleValue()
	if _, isBool := typed.Get().(bool); isBool {
		text = flagfile.NormalizeBool(text)
		if err == nil && text == "" {
			err = fmt.Errorf("%s has no value; give true or false", s.Name)
		}
	} else if text == "" {
		text = f.DefValue
	}
	return text, err
}

// pathValue is the value of a flag that names a file or a folder.
type pathValue struct {
	path    *string
	resolve func(string) (string, error)
}

func (v pathValue) Get() any { return v.String() }

func (v pathValue) String() string {
	if v.path == nil { // package flag asks a zero value, to see whether there is a default
		return ""
	}
	return *v.path
}

func (v pathValue) Set(text string) (err error) {
	*v.path, err = v.resolve(text)
	return err
}
