package client

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// flagValue is a pflag.Value that validates its input while the command line is parsed.
type flagValue struct {
	typeName    string // pflag's name for the type, shown in --help
	defaultText string // the default value, shown in --help
	set         func(text string) error
}

func (v *flagValue) String() string        { return v.defaultText }
func (v *flagValue) Type() string          { return v.typeName }
func (v *flagValue) Set(text string) error { return v.set(text) }

// RepeatedValue returns a flag value that calls add for each occurrence of the flag. kind is pflag's name for the type.
func RepeatedValue(kind string, add func(text string) error) pflag.Value {
	return &flagValue{typeName: kind, set: add}
}

// SingleValue returns a flag value that parses its input with parse and stores the result in field. initial is the
// default value, and must be valid.
func SingleValue[T any](field *T, initial string, parse func(string) (T, error)) *flagValue {
	set := func(text string) (err error) {
		*field, err = parse(text)
		return err
	}
	_ = set(initial)
	return &flagValue{typeName: "string", defaultText: initial, set: set}
}

// ListValue returns a flag value that appends the elements of a comma-separated list to field. An empty string appends
// nothing, which lets a user clear a saved list.
func ListValue[T any](field *[]T, parse func(string) (T, error)) *flagValue {
	return &flagValue{typeName: "stringSlice", set: func(text string) error {
		if text == "" {
			return nil
		}
		return AppendList(field, text, parse)
	}}
}

// AppendList parses each element of a comma-separated list and appends it to field.
func AppendList[T any](field *[]T, text string, parse func(string) (T, error)) error {
	for word := range strings.SplitSeq(text, ",") {
		element, err := parse(strings.TrimSpace(word))
		if err != nil {
			return err
		}
		*field = append(*field, element)
	}
	return nil
}

// NumberValue returns a flag value that stores a number from 0 to maxValue in field. Unlike pflag, it does not read 010
// as octal.
func NumberValue[T int | uint16](field *T, initial, maxValue T) *flagValue {
	v := SingleValue(field, fmt.Sprint(initial), func(text string) (T, error) {
		// Try decimal first, and then prefixes such as 0x. On overflow, ParseInt returns the nearest int64, which fails the
		// range check.
		n, err := strconv.ParseInt(text, 10, 64)
		if err != nil {
			n, err = strconv.ParseInt(text, 0, 64)
		}
		if errors.Is(err, strconv.ErrSyntax) {
			return 0, errors.New("must be a number")
		}
		if n < 0 || n > int64(maxValue) {
			return 0, fmt.Errorf("must not be negative or more than %d", maxValue)
		}
		return T(n), nil
	})

	v.typeName = fmt.Sprintf("%T", maxValue)
	return v
}

// AddOutputFlag adds the flag --output, which accepts these formats. The first one is the default.
func AddOutputFlag(c *cobra.Command, output *string, formats ...string) {
	accepted := joinWithOr(formats)
	parseFormat := func(text string) (string, error) {
		if !slices.Contains(formats, text) {
			return "", errors.New("must be " + accepted)
		}
		return text, nil
	}

	c.Flags().VarP(SingleValue(output, formats[0], parseFormat), "output", "o", "output format: "+accepted)
	_ = c.RegisterFlagCompletionFunc("output", cobra.FixedCompletions(formats, cobra.ShellCompDirectiveNoFileComp))
}

// joinWithOr joins words as "a, b or c".
func joinWithOr(words []string) string {
	last := len(words) - 1
	return strings.Join(words[:last], ", ") + " or " + words[last]
}

func addNodeFlag(c *cobra.Command, node *string) {
	c.Flags().StringVar(node, "node", "", "node to inspect (default: the first node for show, all nodes for diff)")
}

func addDefaultOutputFlag(c *cobra.Command, output *string) {
	AddOutputFlag(c, output, "text", "json", "yaml")
}
