// `import` and `require` share one copy of the package, so `instanceof` works across both.
export * from "./index.js";
