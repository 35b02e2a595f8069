package instance

import "fmt"

// BootUnit is the systemd service from deploy/package that starts the default instance at boot.
const BootUnit = "minato.service"

// ShutdownUnit returns the name of the systemd service that stops the instance when the machine shuts down.
func ShutdownUnit(i Instance) string { return "minato-pods-" + i.Name + ".service" }

// ScopeUnit returns the name of the systemd scope for a background process. It includes the PID, because an instance
// has two processes during a replacement.
func ScopeUnit(i Instance, pid int) string { return fmt.Sprintf("minato-%s-%d.scope", i.Name, pid) }

// BinarySymlink returns the path of a symlink to the minato binary. The shutdown unit and deploy/package/clusters use
// it.
func BinarySymlink(i Instance) string { return i.runPath("minato") }
