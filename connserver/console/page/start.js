/* Reloads the page if one of its files fails to load, for example because the computer switched networks. */

const RETRY_MS = 1000;

addEventListener("error", ({ target }) => {
  if (target !== window && document.querySelector(".loading")) setTimeout(() => location.reload(), RETRY_MS);
}, true);
