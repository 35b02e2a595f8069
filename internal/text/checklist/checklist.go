// Package checklist prints the results of `minato doctor`, for a machine or for a cluster.
package checklist

import (
	"encoding/json"
	"fmt"
	"io"
	"strings"
)

// Level is the severity of a Result.
type Level string

// OK means no problem. Warn means that something works less well or may fail later. Fail means that something does
// not work.
const (
	OK   Level = "ok"
	Warn Level = "warn"
	Fail Level = "fail"
)

// Result is the result of one check.
type Result struct {
	Check   string `json:"check"`
	Level   Level  `json:"level"`
	Message string `json:"found"`
	Fix     string `json:"do,omitempty"` // suggested fix in one line; empty if OK
}

// WorstLevel returns the most severe level among the results.
func WorstLevel(results []Result) Level {
	worst := OK
	for _, f := range results {
		if f.Level == Fail || (f.Level == Warn && worst == OK) {
			worst = f.Level
		}
	}
	return worst
}

// Print writes the results as text. paint returns a level in its color.
func Print(w io.Writer, results []Result, paint func(Level) string) error {
	const levelWidth, checkWidth = 6, 12

	var b strings.Builder
	for _, f := range results {
		// Pad the level by hand, because the color codes that paint adds would count towards a width.
		fmt.Fprintf(&b, "%s%*s%-*s%s\n", paint(f.Level), levelWidth-len(f.Level), "", checkWidth, f.Check, f.Message)
		if f.Fix != "" {
			fmt.Fprintf(&b, "%*s=> %s\n", levelWidth+checkWidth, "", f.Fix)
		}
	}

	_, err := io.WriteString(w, b.String())
	return err
}

// PrintJSON writes the results as JSON.
func PrintJSON(w io.Writer, results []Result) error {
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	return e.Encode(results)
}
