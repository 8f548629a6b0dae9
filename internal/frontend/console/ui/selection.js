// The selected key. The tree marks it, the watch follows it, and the right pane shows it.

export const selection = {
  key: '', // empty if no key is selected
  entry: undefined, // undefined while the key is loading, and null if it does not exist
  history: [], // the latest versions, newest first
  versionLimit: 0, // how many versions history may have
  pendingChanges: [], // the changes that the watch has reported while the key was loading
  format: 'text', // how the value is shown: 'text', 'json' or 'hex'
  editor: null, // the state of the editor while it is open; see editor.js
};
