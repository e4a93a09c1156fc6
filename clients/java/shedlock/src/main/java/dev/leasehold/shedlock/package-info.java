/** A lock provider for ShedLock. */
@NullMarked
package dev.leasehold.shedlock;

import org.jspecify.annotations.NullMarked;
