package client

import (
	"fmt"
	"os/exec"
	"runtime"
	"strings"

	"github.com/spf13/cobra"
)

// browserCommand returns the command that opens a URL in the desktop's browser.
func browserCommand() []string {
	switch runtime.GOOS {
	case "darwin":
		return []string{"open"}
	case "windows":
		return []string{"rundll32", "url.dll,FileProtocolHandler"}
	}
	return []string{"xdg-open"} // freedesktop.org, xdg-utils
}

// OpenURL opens an HTTP or HTTPS URL in a browser. If that fails, it prints a hint, which assumes that the caller has
// already printed the URL.
func OpenURL(c *cobra.Command, url string) {
	command := browserCommand()
	binary, err := exec.LookPath(command[0])
	if err == nil && strings.HasPrefix(url, "http") {
		cmd := exec.CommandContext(c.Context(), binary, append(command[1:], url)...)
		// Stderr is discarded, because it only lists the browsers that are not installed.
		cmd.Stdin = c.InOrStdin()
		cmd.Stdout = c.OutOrStdout()
		if cmd.Run() == nil {
			return
		}
	}
	fmt.Fprintf(c.ErrOrStderr(), "no browser found on this machine (%s failed); open the URL elsewhere\n", command[0])
}
