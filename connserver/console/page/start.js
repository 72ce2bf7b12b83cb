/* Loads the page anew if one of its files has not arrived, as when this computer changes to another network. */

const RETRY_MS = 1000;

addEventListener("error", ({ target }) => {
  if (target !== window && document.querySelector(".loading")) setTimeout(() => location.reload(), RETRY_MS);
}, true);
