/** Locks for moving from another library to Leasehold without downtime. */
@NullMarked
package dev.leasehold.migration;

import org.jspecify.annotations.NullMarked;
