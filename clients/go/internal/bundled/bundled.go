// Package bundled passes an embedded binary to the client, which thus links no code to unpack one
// unless the program embeds it.
package bundled

import "os/exec"

// Commands has the ways to run the embedded binary, the best first. It is set only during initialization.
var Commands []func() (*exec.Cmd, error)

// UnpackToTemp is the last resort. It writes the binary into a new private directory, which the caller
// removes, and returns the binary's path. It is set together with Commands.
var UnpackToTemp func() (string, error)
