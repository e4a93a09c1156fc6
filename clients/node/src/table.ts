/** After about so many deletions, a table starts a new `Map`. */
const RENEW_AFTER = 1000;

/**
 * A `Map` by id, for entries that come and go with every lock.
 *
 * When V8 reallocates a `Map`, it links the old storage to the new. Once one of them is in the old
 * generation, all later entries survive the minor collections, deleted or not. A copy ends the chain.
 */
export class Table<V> {
  #map = new Map<number, V>();
  #deletions = 0;

  get size(): number {
    return this.#map.size;
  }

  get(id: number): V | undefined {
    return this.#map.get(id);
  }

  set(id: number, value: V): void {
    this.#map.set(id, value);
  }

  delete(id: number): void {
    if (!this.#map.delete(id) || ++this.#deletions < RENEW_AFTER + this.#map.size) return;
    this.#map = new Map(this.#map);
    this.#deletions = 0;
  }

  clear(): void {
    this.#map.clear();
  }

  /** Returns a copy of the values. */
  values(): V[] {
    return [...this.#map.values()];
  }
}
