package cli

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"minato/internal/cli/client"
	"minato/internal/text/flagfile"
)

// configFile holds the settings that were taken from the --config file.
type configFile struct {
	settings []flagfile.Setting
	args     []string // the same settings as command-line arguments
}

// readConfigFile sets the flags of c from a YAML file. Flags given on the command line take precedence. A YAML list
// sets its flag once per element, and an empty list sets it to the empty string.
func readConfigFile(c *cobra.Command, file string) (config configFile, err error) {
	err = flagfile.Read(file, func(s flagfile.Setting) error {
		if s.Name == "config" || s.Name == "help" {
			return fmt.Errorf("--%s works only on the command line", s.Name)
		}
		if c.Flags().Changed(s.Name) {
			return nil
		}

		values := s.Values
		if len(values) == 0 {
			values = []string{""}
		}

		// Adapt the values to the flag's type. For an unknown flag, Flags().Set reports the error later.
		if f := c.Flags().Lookup(s.Name); f != nil {
			kind := f.Value.Type()
			acceptsList := kind == "stringSlice" || kind == "stringArray"
			if len(values) > 1 && !acceptsList {
				_, err := s.SingleValue() // returns the error for an unexpected list
				return err
			}
			if kind == "bool" {
				values = []string{flagfile.NormalizeBool(values[0])}
			}
		}

		for _, value := range values {
			if err := c.Flags().Set(s.Name, value); err != nil {
				return client.FlagError(c, err)
			}
			config.args = append(config.args, "--"+s.Name+"="+value)
		}

		config.settings = append(config.settings, s)
		return nil
	})
	return config, err
}

var (
	flagPattern     = regexp.MustCompile(`--[a-z-]+`)
	nodeWordPattern = regexp.MustCompile(`(^| )nodes?\b`)
)

// addErrorLocation adds the config file's name and line number to an error that mentions a flag from that file. It is
// for errors that are found after parsing, when all flags are validated together.
func (f configFile) addErrorLocation(err error) error {
	if err == nil {
		return nil
	}

	// Guess the responsible flags from the error's text. An error about nodes may not name its flag.
	mentionedFlags := flagPattern.FindAllString(err.Error(), -1)
	if nodeWordPattern.MatchString(err.Error()) {
		mentionedFlags = append(mentionedFlags, "--node", "--nodes")
	}

	for _, flag := range mentionedFlags {
		for _, s := range f.settings {
			if s.Name != strings.TrimPrefix(flag, "--") {
				continue
			}

			located := s.WrapError(fmt.Errorf("%s: %w", s.Name, err))
			// Keep the exit code of a usage error.
			if exit := new(client.ExitError); errors.As(err, &exit) {
				return &client.ExitError{Code: exit.Code, Err: located}
			}
			return located
		}
	}
	return err
}
