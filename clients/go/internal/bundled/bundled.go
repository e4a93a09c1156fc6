// Package bundled passes an embedded binary to the client, which thus links no code to unpack one
// unless the program embeds it.
package bundled

import "os/exec"

// Commands has the ways to run the embedded binary, the best first. It is set only during initialization.
var Commands []func() (*exec.Cmd, error)
