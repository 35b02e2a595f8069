package podapi

import (
	"fmt"
	"io"
	"os/exec"
)

// Container is the container runtime for a running minato-agent that has a PID namespace of its own.
func Container(pid int, binary string) Process {
	return func(command []string, in io.Reader, out, errs io.Writer) int {
		if command[0] != "/minato-agent" { // the only file of the image
			return 127
		}

		args := append([]string{"--target", fmt.Sprint(pid), "--pid", "--net", binary}, command[1:]...)
		cmd := exec.Command("nsenter", args...)
		cmd.Stdout, cmd.Stderr = out, errs
		input, _ := cmd.StdinPipe()
		go func() { // ends with the stream
			_, _ = io.Copy(input, in)
			input.Close()
		}()
		_ = cmd.Run()
		return cmd.ProcessState.ExitCode() & 0xff
	}
}
