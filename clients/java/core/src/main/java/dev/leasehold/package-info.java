/**
 * Distributed locks that notify their holder when they are lost. Start with {@link
 * dev.leasehold.Leasehold}.
 */
@NullMarked
package dev.leasehold;

import org.jspecify.annotations.NullMarked;
