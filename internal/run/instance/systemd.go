package instance

import "fmt"

// BootUnit is the systemd service of deploy/package, which starts the instance DefaultName with the machine.
const BootUnit = "minato.service"

// ShutdownUnit is the systemd service that stops the instance when the machine shuts down.
func ShutdownUnit(i Instance) string { return "minato-pods-" + i.Name + ".service" }

// ScopeUnit is the systemd scope of a process in the background. During a replacement, the instance has two of them.
func ScopeUnit(i Instance, pid int) string { return fmt.Sprintf("minato-%s-%d.scope", i.Name, pid) }

// BinarySymlink points to the program that ShutdownUnit runs. deploy/package/clusters reads it too.
func BinarySymlink(i Instance) string { return i.runPath("minato") }
