// Command prepare downloads Prometheus, so that the tests need no network.
package main

import (
	"context"
	"fmt"
	"os"

	"minato/test/prometheus"
)

func main() {
	if _, err := prometheus.Download(context.Background()); err != nil {
		fmt.Fprintln(os.Stderr, "download Prometheus:", err)
		os.Exit(1)
	}
}
