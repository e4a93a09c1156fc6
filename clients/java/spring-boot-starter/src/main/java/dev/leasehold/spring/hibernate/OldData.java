package dev.leasehold.spring.hibernate;

/**
 * Data that a refresh could not bring up to date. It is public only for the starter, and is not
 * part of the API.
 *
 * @param reason names the data and the remedy
 * @param concernsArgument whether the method gets this data through one of its arguments
 */
public record OldData(String reason, boolean concernsArgument) {}
