// Not a module, so that it runs before the first paint. Without a choice, the system decides.
try {
  const theme = localStorage.getItem("meridian.theme");
  if (theme) document.documentElement.dataset.theme = theme;
} catch {
  // The browser allows no storage.
}
