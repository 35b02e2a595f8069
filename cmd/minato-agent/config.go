package main

import (
	"flag"
	"fmt"
	"slices"
	"strings"

	"minato/internal/agent"
	"minato/internal/sys/controlsocket"
	"minato/internal/text/flagfile"
)

const (
	cleanupKubeProxyFlag = "cleanup-kube-proxy"
	awaitKubeProxyFlag   = "await-kube-proxy"
)

// commandLineOnlyFlags lists the flags that are not allowed in a configuration file.
var commandLineOnlyFlags = []string{"config", "cleanup", cleanupKubeProxyFlag, awaitKubeProxyFlag, "started", "version",
	controlsocket.PodFlag}

// readConfig sets flags from a configuration file. Flags given on the command line take precedence. fs must be the flag
// set that is bound to cfg.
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

		text, err := settingToFlagValue(f, s)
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

	// If an invalid take-over-* setting comes from the file, report it here with its position in the file. The error text
	// starts with the flag's name. The caller validates again, and reports flags from the command line.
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

// settingToFlagValue converts a setting from the configuration file to the text that its flag expects. Lists are joined
// with commas, except for flags that implement flag.Getter, which take only a single value.
func settingToFlagValue(f *flag.Flag, s flagfile.Setting) (string, error) {
	if f.Name == "take-over-flag" || f.Name == "take-over-default" { // their values may contain commas
		return strings.Join(s.Values, "\n"), nil
	}

	typed, ok := f.Value.(flag.Getter)
	if !ok {
		return strings.Join(s.Values, ","), nil
	}

	text, err := s.SingleValue()
	// An empty value is an error for a boolean, and selects the default for any other flag.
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

// pathValue is a flag.Value for the path of a file or directory.
type pathValue struct {
	path    *string
	resolve func(string) (string, error)
}

func (v pathValue) Get() any { return v.String() }

func (v pathValue) String() string {
	if v.path == nil { // package flag calls String on a zero value to detect defaults
		return ""
	}
	return *v.path
}

func (v pathValue) Set(text string) (err error) {
	*v.path, err = v.resolve(text)
	return err
}
