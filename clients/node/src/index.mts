// `import` and `require` share one copy of the package, so `instanceof` works across both.
// The copy is CommonJS, since Jest needs `--experimental-vm-modules` to `require` an ES module.
export * from "./index.js";
