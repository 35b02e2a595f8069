// Command tally reads the output of `go test -json`, prints what a person needs of it, and ends with the numbers of
// passed, failed and skipped tests. A skip counts as a failure unless skips.txt expects it, so a missing program or
// privilege cannot hide a test. With -quick, tests may also be left out by package testenv; the reasons are listed.
package main

import (
	_ "embed"
	"flag"
	"fmt"
	"os"
)

//go:embed skips.txt
var skips string

func main() {
	quick := flag.Bool("quick", false, "accept the skips of package testenv, as `make test` does")
	flag.Parse()
	expected, err := parseSkips(skips)
	if err != nil {
		fmt.Fprintln(os.Stderr, "tally:", err)
		os.Exit(2)
	}
	t := newTally(os.Stdout, expected)
	t.quick = *quick
	if err := t.read(os.Stdin); err != nil {
		fmt.Fprintln(os.Stderr, "tally:", err)
		os.Exit(2)
	}
	if !t.conclude() {
		os.Exit(1)
	}
}
