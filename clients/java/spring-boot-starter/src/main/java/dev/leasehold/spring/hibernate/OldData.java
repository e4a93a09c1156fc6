package dev.leasehold.spring.hibernate;

/**
 * Data that a refresh could not bring up to date. It is public only for the starter, and is not
 * part of the API.
 *
 * @param reason names the data and the remedy
 * @param isUsed whether an argument leads to this data, or the locked work has asked for it
 */
public record OldData(String reason, boolean isUsed) {}
