"use strict";
// A button copies the methods paragraph that follows its heading.
for (const button of document.querySelectorAll(".copy")) {
  button.addEventListener("click", async () => {
    const paragraph = button.parentElement.nextElementSibling;
    getSelection().selectAllChildren(paragraph);
    await navigator.clipboard.writeText(paragraph.textContent);
    button.textContent = "Copied";
  });
}

// The filter of a long table hides the rows that do not contain its text.
document.querySelector(".filter input")?.addEventListener("input", ({ target }) => {
  const text = target.value.toLowerCase();
  for (const row of document.querySelectorAll(".overview tbody tr")) row.hidden = !row.textContent.toLowerCase().includes(text);
});

// On paper, the still images replace the viewers; long lists stay closed, as report.json has them.
let opened = [];
addEventListener("beforeprint", () => {
  opened = [...document.querySelectorAll("details")].map((part) => [part, part.open]);
  for (const [part] of opened) part.open = "print" in part.dataset;
});
addEventListener("afterprint", () => { for (const [part, open] of opened) part.open = open; });
