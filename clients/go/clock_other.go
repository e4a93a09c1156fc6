//go:build !linux && !windows

package leasehold

import "time"

func now() time.Duration { return portableNow() }
